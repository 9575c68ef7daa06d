package ops

import (
	"cmp"
	"context"
	"time"

	"github.com/countersign/countersign/internal/operating/storage"
	"github.com/countersign/countersign/store"
)

// Storage says how much a store holds, and whether it shrinks as it should.
type Storage struct {
	Now         time.Time    `json:"now"`                   // the store's time
	Kinds       []RecordKind `json:"kinds"`                 // all kinds, also the empty ones
	OldSnapshot *OldSnapshot `json:"old_snapshot,omitzero"` // nil if there is none, or the backend can't tell
}

// A RecordKind has the size and the retention of one kind of records, for all tenants together.
type RecordKind struct {
	// Name is "answers", "jobs", "job_ids", "steps", "outbox", "evidence", "dead_letters", "inbox", "owners", "events", "audit_log"
	// or "other". A later release can add more.
	Name string `json:"name"`

	Rows           int64 `json:"rows"`  // -1 if the backend can't tell
	Bytes          int64 `json:"bytes"` // with indexes and with the free space inside them; -1 if the backend can't tell
	RowsEstimated  bool  `json:"rows_estimated,omitzero"`
	BytesEstimated bool  `json:"bytes_estimated,omitzero"`

	// Retention is one of these:
	//   - "period": the records are kept for Keep.
	//   - "contract": the options of each consumer or gate decide.
	//   - "on_demand": no schedule prunes them, but the command prune or retention.PruneAll has. Keep is that of the last pass.
	//   - "for_ever": no policy deletes them.
	//   - "no_pass": the store has no record of any pruning.
	//   - "unknown": db is a transaction, or is not built on package engine.
	Retention string        `json:"retention"`
	Keep      time.Duration `json:"keep_nanoseconds,omitzero"`   // the shortest period, if processes have different policies
	PrunedAt  time.Time     `json:"pruned_at,omitzero"`          // when the last complete pass has ended
	Behind    time.Duration `json:"behind_nanoseconds,omitzero"` // since the next pass became due. It is not 0 while that pass runs

	// Problem is "behind" if pruning has missed a whole pass, "stopped" if no process runs it any more, and otherwise empty.
	Problem string `json:"problem,omitzero"`
}

// An OldSnapshot keeps the database from reusing space: on Postgres it blocks vacuum, and on SQLite the reset of the write-ahead log.
// Empty fields are unknown. Of another role's connection, Postgres tells Client, State and Since only to members of pg_read_all_stats.
type OldSnapshot struct {
	// Holder is "connection", "standby", "replication_slot" or "prepared_transaction" on Postgres, and "reader" on SQLite.
	Holder      string    `json:"holder"`
	Name        string    `json:"name,omitzero"` // of a slot or a prepared transaction
	PID         int       `json:"pid,omitzero"`  // of the server's process
	Role        string    `json:"role,omitzero"`
	Application string    `json:"application,omitzero"`
	Client      string    `json:"client,omitzero"` // its address, or that of its pooler
	State       string    `json:"state,omitzero"`  // as in "idle in transaction"
	Since       time.Time `json:"since,omitzero"`  // when its transaction began, or was prepared

	Transactions int64 `json:"transactions,omitzero"` // that have written on the Postgres server since
	LogBytes     int64 `json:"log_bytes,omitzero"`    // of SQLite's log, that wait for the reader's end
}

// ReadStorage returns the size of each kind of records, the retention that applies to it, how far pruning is behind, and what keeps the
// database from reusing space. It writes nothing, and needs only the right to read the tables.
//
// Its cost does not grow with the store, so large numbers are estimates: docs/reference/telemetry.md says where each backend takes them
// from. If db leads to several stores, the sizes are their sums.
func ReadStorage(ctx context.Context, db store.Backend) (Storage, error) {
	if err := check(ctx, db); err != nil {
		return Storage{}, err
	}
	report, err := storage.Read(ctx, db, storage.Options{})
	if err := cmp.Or(err, report.SizesErr); err != nil {
		return Storage{}, err
	}
	s := Storage{Now: report.Now, OldSnapshot: (*OldSnapshot)(report.OldSnapshot)}
	for _, k := range report.Kinds {
		s.Kinds = append(s.Kinds, RecordKind(k))
	}
	return s, nil
}
