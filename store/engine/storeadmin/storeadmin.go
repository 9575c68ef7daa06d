package storeadmin

import (
	"context"
	"io"

	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/internal/importguard"
	"github.com/countersign/countersign/store/engine/internal/transfer"
	"github.com/countersign/countersign/store/engine/internal/txn"
	"github.com/countersign/countersign/store/engine/internal/verify"
)

// An adminPort is the part of a store's port that this package needs. The zero store has no port.
type adminPort interface {
	// ImportTarget returns the store's driver without the guard against an unfinished import, and that guard's state.
	ImportTarget() *importguard.Target

	// IntegrityChecker returns the store's driver if that can check its file, and otherwise nil.
	IntegrityChecker() driver.IntegrityChecker

	// HasOptimists reports whether readers can see writes that are not yet confirmed, or never will be.
	HasOptimists() bool
}

// Export writes all records of a store as JSON Lines: one object for each row, with its table and its columns, and in
// the end one with the number of records. It escapes all but ASCII. While an import or an erasure is unfinished, the
// error is a [*store.UnusableError].
//
// Nobody may write to the store meanwhile, so Export reads it twice. If the readings differ, it marks the export as
// torn, which [Import] refuses, and its error matches countersign.ErrConflict.
func Export(ctx context.Context, s engine.Store, w io.Writer) error {
	p, isOpen := port.Of(s).(adminPort)
	if !isOpen {
		return store.ErrClosed
	}
	return transfer.Export(ctx, p.ImportTarget().DB, w)
}

// Import reads what [Export] has written into an empty store, which can be of another kind. The store gets the id of
// the exported one. Nobody may write to it meanwhile. An export of an older release gives the same records as the
// migration of its store.
//
// If r is an [io.Seeker], such as a file, Import reads it twice. Then an export that is cut off or can't be read
// changes nothing.
//
// From the first record until Import has succeeded, the store answers requests with a [*store.UnusableError]. After a
// failure or a crash, call Import again: it deletes what the unfinished import has written, and starts over. If that
// one still runs, it fails. Rows that other programs have inserted into new_jobs meanwhile stay, and come after the
// imported ones.
//
// A store that is not empty, and an export that is cut off or damaged, are a [*countersign.MalformedError]. A line of
// more than 32 MiB is a [*countersign.LimitError], and so is a value that is longer than the MaxBytes of its
// [driver.Column]. Errors of r are returned as they are.
func Import(ctx context.Context, s engine.Store, r io.Reader) error {
	p, isOpen := port.Of(s).(adminPort)
	if err := txn.CheckCall(ctx, !isOpen, nil); err != nil {
		return err
	}
	return transfer.Import(ctx, p.ImportTarget(), r)
}

// A Violation is a record that breaks a rule of the contracts.
type Violation struct {
	Rule   string `json:"rule"`   // as in "history_gap"
	Record string `json:"record"` // which one it is
	Detail string `json:"detail"`
}

// Verify looks at every record of a store, and returns those that break a rule. It writes nothing, and the store can be
// in use: what looks wrong because others write meanwhile is looked at again. progress gets the number of records that
// were looked at, now and then; it can be nil.
//
// It first asks a [driver.IntegrityChecker], which on SQLite runs PRAGMA integrity_check on the whole file. If that
// finds damage, Verify returns only that, with the rule "file_damaged", because the records of such a file can't be
// trusted.
func Verify(ctx context.Context, s engine.Store, progress func(records int64)) ([]Violation, error) {
	p, isOpen := port.Of(s).(adminPort)
	if !isOpen {
		return nil, store.ErrClosed
	}
	if damage, err := findDamage(ctx, p.IntegrityChecker()); err != nil || len(damage) > 0 {
		return damage, err
	}
	found, err := verify.Run(ctx, p.ImportTarget().DB, p.HasOptimists(), progress)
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
