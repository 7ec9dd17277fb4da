"""The order of an instance's operations, their deadlines, and the reservation of a move."""
