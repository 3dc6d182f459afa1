"""Which settings are taken for secrets."""

import base64
import random
import string
import uuid

import pytest

from mesh.agent.masking.credential_guessing import credentials_in

ORDINARY = """
APP_URL=http://localhost:3000
NEXTAUTH_URL=http://localhost:3000/api/auth
AUTH_SERVER=https://login.example.org/oauth2/v1
TOKEN_URL=https://example.org/oauth/token
PASSWORD_RESET_PAGE=/account/password/reset
AUTH0_DOMAIN=tea-shop.eu.auth0.example
GOOGLE_APPLICATION_CREDENTIALS=./keys/service-account.json
SESSION_COOKIE_NAME=tea_shop_session_cookie
DATABASE_URL=postgresql://localhost:5432/tea_shop
REMOTE=ssh://git@example.org/tea/shop.git
AUTHOR=Somebody of the Tea Shop
KEYCLOAK_REALM=tea-shop-customers
TOKENIZER=bert-base-multilingual-cased
MODEL=claude-3-5-sonnet-20241022
DJANGO_SETTINGS_MODULE=shop.settings.development
BUCKET=TeaShopProductionAssets2024
SENDER=Tea Shop <orders@example.org>
ALLOWED_HOSTS=localhost,127.0.0.1,shop.example.org
DB_PASSWORD=short
"""
SECRET = """
DB_PASSWORD=correct-horse-battery
PGPASSWORD=correct horse battery
apiKey=made-up-and-not-random
SECRET_KEY_BASE=made-up-and-not-random
STRIPE_KEY_LIVE=made-up-and-not-random
MNEMONIC=tea pot cup leaf milk sugar
DATABASE_URL=postgres://app:tea@localhost/shop
DSN=app:tea@tcp(localhost:3306)/shop
STORE=Server=localhost;User=app;Password=tea
FEED_URL=https://example.org/feed?format=rss&token=tea
HOOK_URL=https://example.org/hooks/T00/m4deUpm4deUpm4deUp
OTHER=x7#Qm2$vL9!pR4&zK
"""


@pytest.mark.parametrize("line", ORDINARY.strip().splitlines())
def test_an_ordinary_setting_is_no_secret(line):
    assert [*credentials_in(*line.split("=", 1))] == []


@pytest.mark.parametrize("line", SECRET.strip().splitlines())
def test_a_name_or_a_form_suggests_a_secret(line):
    name, value = line.split("=", 1)
    assert [*credentials_in(name, value)] == [value]


def test_a_random_value_is_a_secret_under_any_name():
    draw = random.Random(1)
    alphabets = string.hexdigits[:16], string.ascii_letters + string.digits, string.ascii_lowercase
    for _ in range(300):
        values = ["".join(draw.choices(it, k=draw.randint(20, 40))) for it in alphabets]
        values += [base64.b64encode(draw.randbytes(32)).decode()]
        values += [str(uuid.UUID(bytes=draw.randbytes(16)))]
        assert [it for it in values if it not in credentials_in("APP_NAME", it)] == []


def test_a_long_password_inside_a_value_and_each_line_of_a_key_are_secrets_too():
    assert "made+up-password" in credentials_in("URL", "redis://:made%2Bup-password@cache")
    assert "made-up-password" in credentials_in("STORE", '{"password": "made-up-password"}')
    key = "-----BEGIN " + "PRIVATE KEY-----\nmade+up+made+up+made\n-----END PRIVATE KEY-----"
    assert [*credentials_in("PEM", key)] == ["made+up+made+up+made"]
