package engine

import (
	"context"
	"io"
	"iter"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/owners"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/transfer"
	"github.com/countersign/countersign/store/engine/internal/txn"
	"github.com/countersign/countersign/store/engine/internal/verify"
)

// Import reads what [Export] has written into an empty store, which can be of another kind. The store gets the id of the exported one.
// Nobody may write to it meanwhile. An export of an older release gives the same records as the migration of its store.
//
// If r is an [io.Seeker], such as a file, Import reads it twice. Then an export that is cut off or can't be read changes nothing.
//
// From the first record until Import has succeeded, the store answers requests with a [*store.UnusableError]. After a failure or a
// crash, call Import again: it deletes what the unfinished import has written, and starts over. If that one still runs, it fails.
// Rows that other programs have inserted into new_jobs meanwhile stay, and come after the imported ones.
//
// A store that is not empty, and an export that is cut off or damaged, are a [*countersign.MalformedError]. A line of more than 32 MiB
// is a [*countersign.LimitError], and so is a value that is longer than the MaxBytes of its [driver.Column]. Errors of r are returned as
// they are.
func Import(ctx context.Context, s Store, r io.Reader) error {
	if err := txn.CheckCall(ctx, s.base == nil, nil); err != nil {
		return err
	}
	return transfer.Import(ctx, &s.base.target, r)
}

// A Violation is a record that breaks a rule of the contracts.
type Violation struct {
	Rule   string `json:"rule"`   // as in "history_gap"
	Record string `json:"record"` // which one it is
	Detail string `json:"detail"`
}

// Verify looks at every record of a store, and returns those that break a rule. It writes nothing, and the store can be in
// use: what looks wrong because others write meanwhile is looked at again. progress gets the number of records that were
// looked at, now and then; it can be nil.
//
// It first asks a [driver.IntegrityChecker], which on SQLite runs PRAGMA integrity_check on the whole file. If that finds damage,
// Verify returns only that, with the rule "file_damaged", because the records of such a file can't be trusted.
func Verify(ctx context.Context, s Store, progress func(records int64)) ([]Violation, error) {
	if damage, err := findDamage(ctx, s.base.checker); err != nil || len(damage) > 0 {
		return damage, err
	}
	optimists := s.base.handle.Optimists
	found, err := verify.Run(ctx, DriverOf(s), optimists != nil && optimists.HasOptimists(), progress)
	var violations []Violation
	for _, v := range found {
		violations = append(violations, Violation(v))
	}
	return violations, err
}

func findDamage(ctx context.Context, checker driver.IntegrityChecker) (damage []Violation, err error) {
	if checker == nil {
		return nil, nil
	}
	problems, err := checker.CheckIntegrity(ctx)
	for _, problem := range problems {
		damage = append(damage, Violation{Rule: "file_damaged", Record: "database file", Detail: problem})
	}
	return damage, err
}

// Waiting returns how many requests wait for the next transaction. It is for tests of
// backends.
func Waiting(s Store) int {
	return s.base.handle.Waiting()
}

// Tables returns the tables that a database must have. Whoever writes a driver for a database
// with a schema makes it of them. [driver.Table] says what later releases can change.
func Tables() []*driver.Table { return schema.Tables() }

// DriverOf returns the driver of a store, for tests of backends.
func DriverOf(s Store) driver.Driver {
	if s.base == nil {
		return nil
	}
	return s.base.target.DB
}

// Export writes all records of a store as JSON Lines: one object for each row, with its table and its columns, and in the
// end one with the number of records. It escapes all but ASCII. While an import or an erasure is unfinished, the
// error is a [*store.UnusableError].
//
// Nobody may write to the store meanwhile, so Export reads it twice. If the readings differ, it marks the export as
// torn, which [Import] refuses, and its error matches countersign.ErrConflict.
func Export(ctx context.Context, s Store, w io.Writer) error {
	return transfer.Export(ctx, DriverOf(s), w)
}

// Plant puts an image in place of an owner, without the checks of the rules. It is for
// tests of what reads damaged records. Of two records with the same id the last one
// stays. An image that no store can hold is an [errors.ErrUnsupported]. It is the only function that
// can give a driver a value that is too long for its column.
func Plant(ctx context.Context, s Store, img durable.Image) error {
	return owners.Plant(ctx, s.Owners, img)
}

// Rows returns all rows of a table, in the order of the primary key. It is for tools that copy or inspect a store.
func Rows(ctx context.Context, s Store, t *driver.Table) iter.Seq2[[]any, error] {
	return table.Rows(ctx, DriverOf(s), t)
}
