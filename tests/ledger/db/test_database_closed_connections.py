"""PyMySQL closes its socket after some errors that SQLAlchemy does not treat as a disconnect."""

from fleet.ledger.capacity import cluster
from fleet.ledger.db.database import Database


def test_the_pool_replaces_a_connection_that_the_driver_closed(mariadb_url):
    db = Database(mariadb_url, pool_size=1)
    with db.read() as conn:
        driver = conn.connection.driver_connection
    driver.close()

    assert cluster.now_us(db) > 0
    db.close()
