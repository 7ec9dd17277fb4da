"""The answer of `fleet status`: would the fleet recover by itself if it lost any one host now?"""
