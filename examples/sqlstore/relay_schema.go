package sqlstore

// relayTables gives [Store.tables] the tables of this file.
func (*Store) relayTables() string { return relaySchema }

// relaySchema has the tables that only a relay needs. The owner's row in the table owners is the lock for both.
const relaySchema = `
CREATE TABLE relay_leases (
	owner   TEXT COLLATE "C" NOT NULL,
	free_at BIGINT, -- when a relay can claim the owner; a copy of the state's At
	state   BYTEA NOT NULL, -- a rules.OwnerLease as JSON
	PRIMARY KEY (owner)
);

-- Relays pass over these effects. To retry one, delete its row.
CREATE TABLE parked_effects (
	owner     TEXT COLLATE "C" NOT NULL,
	effect    TEXT COLLATE "C" NOT NULL,
	parked_at BIGINT,
	reason    TEXT NOT NULL,
	PRIMARY KEY (owner, effect)
);
`
