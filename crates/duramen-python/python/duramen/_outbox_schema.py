"""The definitions of an outbox's tables. Programs in other languages rely on them; see docs/use/outbox.md."""

_POSTGRES = [
    """CREATE TABLE "{table}" (
  id bigserial PRIMARY KEY,
  topic text NOT NULL,
  key bytea,
  value bytea,
  headers text,
  partition integer,
  timestamp_ms bigint,
  default_message_id text NOT NULL DEFAULT gen_random_uuid(),
  created_at timestamptz NOT NULL DEFAULT now(),
  batch bigint,
  error text,
  holds text,
  failed_at double precision
)""",
    # The lock lasts until the commit is visible. So the ids of one key are in commit order.
    """CREATE OR REPLACE FUNCTION "{table}_order"() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
  IF NEW.key IS NOT NULL THEN
    PERFORM pg_advisory_xact_lock(hashtextextended(NEW.topic || ' ' || encode(NEW.key, 'hex'), TG_RELID::bigint));
  END IF;
  NEW.id := nextval(pg_get_serial_sequence(TG_RELID::regclass::text, 'id'));
  RETURN NEW;
END $$""",
    'CREATE TRIGGER "{table}_order" BEFORE INSERT ON "{table}" FOR EACH ROW EXECUTE FUNCTION "{table}_order"()',
    # A B-tree would reject long keys.
    'CREATE INDEX "{table}_held" ON "{table}" USING hash (key) WHERE error IS NOT NULL',
]
_SQLITE = [
    """CREATE TABLE "{table}" (
  id INTEGER PRIMARY KEY AUTOINCREMENT,
  topic TEXT NOT NULL CHECK (typeof(topic) = 'text'),
  key BLOB,
  value BLOB,
  headers TEXT,
  partition INTEGER,
  timestamp_ms INTEGER,
  default_message_id TEXT NOT NULL DEFAULT (lower(hex(randomblob(16)))),
  created_at TEXT NOT NULL DEFAULT CURRENT_TIMESTAMP,
  batch INTEGER,
  error TEXT,
  holds TEXT,
  failed_at REAL
)""",
    'CREATE INDEX "{table}_held" ON "{table}" (topic, CAST(key AS BLOB)) WHERE error IS NOT NULL',
]
_BOTH = [
    'CREATE INDEX "{table}_batch" ON "{table}" (batch) WHERE batch IS NOT NULL',
    'CREATE INDEX "{table}_failed" ON "{table}" (failed_at) WHERE error IS NOT NULL',
    """CREATE TABLE IF NOT EXISTS "{table}_relay" (
  id integer PRIMARY KEY CHECK (id = 1),
  name text NOT NULL,
  owner text NOT NULL,
  expires_at double precision NOT NULL,
  last_batch bigint NOT NULL DEFAULT 0
)""",
]


def statements(table: str, is_postgres: bool) -> list[str]:
    own = _POSTGRES if is_postgres else _SQLITE
    return [statement.format(table=table) for statement in own + _BOTH]
