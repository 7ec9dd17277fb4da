"""The answer of `fleet status`: could any one host be lost now, with nobody awake?"""
