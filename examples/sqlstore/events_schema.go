package sqlstore

// eventTables gives [Store.tables] the tables of this file.
func (*Store) eventTables() string { return eventSchema }

// eventSchema has the tables that only events need. A row of the table event_stores is the lock for all of them.
const eventSchema = `
CREATE TABLE event_definitions (
	event_store TEXT COLLATE "C" NOT NULL,
	definitions BYTEA NOT NULL, -- eventlog.Definitions as JSON
	PRIMARY KEY (event_store)
);

CREATE TABLE sequences (
	event_store TEXT COLLATE "C" NOT NULL,
	namespace   TEXT COLLATE "C" NOT NULL,
	sequence    TEXT COLLATE "C" NOT NULL,
	next        BIGINT NOT NULL, -- the number of the next event
	incarnation BIGINT NOT NULL, -- random, so that it differs after the namespace was dropped
	indexed     BIGINT NOT NULL, -- the revision of the constraints for which unique_values is complete
	PRIMARY KEY (event_store, namespace, sequence)
);

CREATE TABLE events (
	event_store    TEXT COLLATE "C" NOT NULL,
	namespace      TEXT COLLATE "C" NOT NULL,
	sequence       TEXT COLLATE "C" NOT NULL,
	number         BIGINT NOT NULL,
	event_type     TEXT COLLATE "C" NOT NULL,
	generation     INTEGER NOT NULL,
	source         TEXT COLLATE "C" NOT NULL,
	source_type    TEXT COLLATE "C" NOT NULL,
	stream_type    TEXT COLLATE "C" NOT NULL,
	stream_id      TEXT COLLATE "C" NOT NULL,
	subject        TEXT COLLATE "C" NOT NULL,
	tags           JSON NOT NULL, -- see tagsColumn
	content        BYTEA NOT NULL,
	occurred       BIGINT,
	correlation_id TEXT COLLATE "C" NOT NULL,
	causation_id   TEXT COLLATE "C" NOT NULL,
	caused_by      TEXT COLLATE "C" NOT NULL,
	PRIMARY KEY (event_store, namespace, sequence, number)
);
CREATE INDEX events_of_sources ON events (event_store, namespace, sequence, source, number);

-- Each row is a rules.Claim: under one constraint, an event source holds a value.
CREATE TABLE unique_values (
	event_store TEXT COLLATE "C" NOT NULL,
	namespace   TEXT COLLATE "C" NOT NULL,
	sequence    TEXT COLLATE "C" NOT NULL,
	index_key   BYTEA NOT NULL,
	source      TEXT COLLATE "C" NOT NULL,
	value       BYTEA NOT NULL,
	number      BIGINT NOT NULL,
	PRIMARY KEY (event_store, namespace, sequence, index_key, source)
);
CREATE UNIQUE INDEX holders_of_values ON unique_values (event_store, namespace, sequence, index_key, value);
`
