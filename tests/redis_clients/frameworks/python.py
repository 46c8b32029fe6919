"""Python frameworks, configured as their documentation says. The argument is a redis:// URL without a database."""

import sys
import unittest
from concurrent.futures import ThreadPoolExecutor

import django
import flask
import flask_limiter
import redis
import valkey
from django.conf import settings
from django.contrib.sessions.backends.base import CreateError
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import caches

URL = sys.argv.pop(1)


def concurrently(times, action):
    with ThreadPoolExecutor(8) as pool:
        return list(pool.map(lambda _: action(), range(times)))


class Django(unittest.TestCase):
    def test_cache(self):
        for name in "default", "django-redis":
            with self.subTest(name):
                cache = caches[name]
                self.assertTrue(cache.add("page", {"title": "größe"}))
                self.assertFalse(cache.add("page", None))
                self.assertEqual(cache.get("page"), {"title": "größe"})
                self.assertEqual([cache.touch("page", None), cache.touch("missing")], [True, False])
                rows = {f"row{n}": [n] for n in range(1000)}
                cache.set_many(rows)
                self.assertEqual(cache.get_many([*rows, "missing"]), rows)
                cache.delete_many(rows)
                self.assertEqual(cache.get_many(rows), {})

    def test_increments_are_atomic(self):
        for name in "default", "django-redis":
            with self.subTest(name):
                self.assertRaises(ValueError, caches[name].incr, "hits")
                caches[name].set("hits", 0)
                self.assertCountEqual(concurrently(800, lambda: caches[name].incr("hits")), range(1, 801))

    def test_clear_empties_one_database(self):
        rows = {f"old{n}": n for n in range(3000)}
        caches["default"].set_many(rows)
        caches["django-redis"].set("kept", 1)
        caches["default"].clear()
        self.assertEqual(caches["default"].get_many(rows), {})
        self.assertEqual(caches["django-redis"].get("kept"), 1)

    def test_delete_pattern(self):
        cache = caches["django-redis"]
        cache.set_many({f"user{n}": n for n in range(100)})
        self.assertEqual(cache.delete_pattern("user??"), 90)
        self.assertCountEqual(cache.keys("user*"), [f"user{n}" for n in range(10)])

    def test_sessions(self):
        session = SessionStore()
        session["user"] = "ada"
        session.save()
        first = session.session_key
        self.assertRaises(CreateError, SessionStore(first).save, must_create=True)
        session.cycle_key()
        self.assertEqual(SessionStore(session.session_key)["user"], "ada")
        self.assertNotIn("user", SessionStore(first))

    def test_lock_excludes(self):
        def deposit():
            cache = caches["django-redis"]
            with cache.lock("account", timeout=1000, sleep=0.01):
                cache.set("balance", cache.get("balance", 0) + 1)

        concurrently(40, deposit)
        self.assertEqual(caches["django-redis"].get("balance"), 40)


class Flask(unittest.TestCase):
    def test_limiter_admits_exactly_its_limit(self):
        app = flask.Flask(__name__)
        limiter = flask_limiter.Limiter(lambda: "ada", app=app, storage_uri=URL)

        @app.route("/")
        @limiter.limit("20 per hour")
        def index():
            return "hello"

        self.assertCountEqual(concurrently(50, lambda: app.test_client().get("/").status_code), [200] * 20 + [429] * 30)
        client = redis.from_url(URL)
        (key,) = client.keys("LIMITS*")
        self.assertAlmostEqual(client.ttl(key), 3600, delta=200)


class Recipes(unittest.TestCase):
    def test_lock_is_extended_and_expires(self):
        for library in redis, valkey:
            with self.subTest(library.__name__):
                client = library.from_url(URL)
                first, second = client.lock("job", timeout=1000), client.lock("job", timeout=1000)
                self.assertEqual([first.acquire(), second.acquire(blocking=False)], [True, False])
                first.extend(1000)
                self.assertAlmostEqual(client.ttl("job"), 2000, delta=200)
                first.reacquire()
                self.assertAlmostEqual(client.ttl("job"), 1000, delta=200)
                first.extend(0.05, replace_ttl=True)
                self.assertTrue(second.acquire(blocking_timeout=30))
                self.assertRaises(library.exceptions.LockNotOwnedError, first.release)
                second.release()

    def test_watch_loses_no_update(self):
        def append(pipeline):
            before = pipeline.get("watched") or b""
            pipeline.multi()
            pipeline.set("watched", before + b"x")

        client = redis.from_url(URL)
        concurrently(40, lambda: client.transaction(append, "watched"))
        self.assertEqual(client.get("watched"), b"x" * 40)


settings.configure(
    SECRET_KEY="test",
    CACHES={
        "default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": f"{URL}/1"},
        "django-redis": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": f"{URL}/2"},
    },
)
django.setup()
unittest.main()
