package prune

import (
	"context"
	"slices"
	"strings"
	"time"

	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/ledger"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// LoweredProperty has the latest time that the mark of an owner had before it was lowered. Commits until then can lack their
// inbox records, which verify must know.
const LoweredProperty = "inbox marks lowered from"

var (
	lockOwner       = table.NewQuery(schema.OwnerTable, "owner_key", "", table.Locked)
	lockWholeAnswer = table.With(schema.AnswerByID, table.Locked)
	nextHandler     = table.NewQuery(schema.AnswerTable, "", "handler", table.Show("handler message_id published_at"))
)

// A markStore has the marks of one kind in rows of one table.
type markStore[R any] struct {
	lock *table.Query[R]
	// of returns the mark of a row, without its To.
	of func(row R) inspect.PruneMark
	// set returns the write that gives the rows a new mark.
	set func(rows []R, to time.Time) driver.Write
}

var (
	handlerMarks = markStore[schema.AnswerRow]{
		lock: lockWholeAnswer,
		of: func(row schema.AnswerRow) inspect.PruneMark {
			return inspect.PruneMark{Kind: inspect.MarkOfHandler, Name: row.Handler, From: row.PublishedAt}
		},
		set: func(rows []schema.AnswerRow, to time.Time) driver.Write {
			write := table.Put(schema.AnswerTable)
			for _, row := range rows {
				row.PublishedAt = to
				if row.AnsweredAt.After(to) { // see schema.PrunedRow
					row.AnsweredAt = to
				}
				write.Add(row)
			}
			return write.Write
		},
	}
	ownerMarks = markStore[schema.OwnerRow]{
		lock: lockOwner,
		of: func(row schema.OwnerRow) inspect.PruneMark {
			return inspect.PruneMark{Kind: inspect.MarkOfOwner, Name: row.ID, From: row.PrunedThrough}
		},
		set: func(rows []schema.OwnerRow, to time.Time) driver.Write {
			write := table.Update(schema.OwnerTable, pruneOwner)
			for _, row := range rows {
				row.PrunedThrough = to
				write.Add(row)
			}
			return write.Write
		},
	}
	scopeMarks = markStore[schema.PropertyRow]{
		lock: schema.LockProperty,
		of: func(row schema.PropertyRow) inspect.PruneMark {
			scope, isMark := strings.CutPrefix(row.Name, ledger.WatermarkPrefix)
			if !isMark {
				return inspect.PruneMark{}
			}
			through, _ := time.Parse(time.RFC3339Nano, row.Value) // verify reports a damaged one
			return inspect.PruneMark{Kind: inspect.MarkOfScope, Name: scope, From: through}
		},
		set: func(rows []schema.PropertyRow, to time.Time) driver.Write {
			write := table.Put(schema.PropertyTable)
			for _, row := range rows {
				write.Add(schema.PropertyRow{Name: row.Name, Value: to.Format(time.RFC3339Nano)})
			}
			return write.Write
		},
	}
)

// A lowering is one call of [LowerMarks].
type lowering struct {
	db      driver.Driver
	request inspect.LowerPruneMarks
	floor   time.Time // when it began
	lowered []inspect.PruneMark
}

// LowerMarks implements [inspect.Port].LowerPruneMarks.
//
// A mark gets the time that is read after its row was locked. Pruning goes on meanwhile, and does not move a mark that is in the
// future. Whatever it has deleted until then is still a retention gap afterwards, unless that has a time in the future itself.
func LowerMarks(ctx context.Context, db driver.Driver, req inspect.LowerPruneMarks) ([]inspect.PruneMark, error) {
	l := &lowering{db: db, request: req}
	var err error
	if l.floor, err = l.readFloor(ctx, db); err != nil {
		return nil, err
	}
	handlers, err := findHandlerMarks(ctx, db)
	if err != nil {
		return nil, err
	}
	if err := handlerMarks.lower(ctx, l, handlerMarks.after(handlers, l.floor)); err != nil {
		return l.lowered, err
	}
	scopes, err := scopeMarks.scan(ctx, l, schema.PropertyTable)
	if err != nil {
		return l.lowered, err
	}
	if err := scopeMarks.lower(ctx, l, scopes); err != nil {
		return l.lowered, err
	}
	owners, err := ownerMarks.scan(ctx, l, schema.OwnerTable)
	if err != nil {
		return l.lowered, err
	}
	err = ownerMarks.lower(ctx, l, owners)
	return l.lowered, err
}

// readFloor returns the earliest time that a mark may get now.
func (l *lowering) readFloor(ctx context.Context, r driver.Reader) (time.Time, error) {
	now, err := r.Now(ctx)
	return eventrules.Microseconds(later(now, l.request.NotBefore)), err
}

// findHandlerMarks goes from one handler to the next. The mark has no message id, so it is the first row of its handler.
func findHandlerMarks(ctx context.Context, db driver.Reader) (marks []schema.AnswerRow, _ error) {
	for last := (schema.AnswerRow{}); ; {
		next := table.Find(nextHandler, last)
		next.Limit = 1
		if err := db.Read(ctx, &next.Read); err != nil || next.Found.Len() == 0 {
			return marks, err
		}
		if last = next.Row(0); last.ID == "" {
			marks = append(marks, last)
		}
	}
}

// after keeps the rows whose marks are later than a time.
func (s markStore[R]) after(rows []R, floor time.Time) []R {
	return slices.DeleteFunc(rows, func(row R) bool { return !s.of(row).From.After(floor) })
}

// scan returns the rows of a table whose marks are in the future.
func (s markStore[R]) scan(ctx context.Context, l *lowering, t *table.Table[R]) (ahead []R, err error) {
	err = table.Each(ctx, l.db, t, func(row R) {
		if s.of(row).From.After(l.floor) {
			ahead = append(ahead, row)
		}
	})
	return ahead, err
}

func (s markStore[R]) describe(rows []R, to time.Time) (marks []inspect.PruneMark) {
	for _, row := range rows {
		mark := s.of(row)
		mark.To = to
		marks = append(marks, mark)
	}
	return marks
}

// lower lowers the marks of some rows, a few hundred in each transaction.
func (s markStore[R]) lower(ctx context.Context, l *lowering, rows []R) error {
	if l.request.DryRun {
		l.lowered = append(l.lowered, s.describe(rows, l.floor)...)
		return nil
	}
	for some := range slices.Chunk(rows, prunedAtOnce) {
		var marks []inspect.PruneMark
		err := txn.Run(ctx, l.db, func(ctx context.Context, tx driver.Tx) error {
			locked := table.Find(s.lock, some...)
			if err := tx.Read(ctx, &locked.Read); err != nil {
				return err
			}
			floor, err := l.readFloor(ctx, tx)
			if err != nil {
				return err
			}
			ahead := s.after(locked.Rows(), floor)
			if marks = s.describe(ahead, floor); len(marks) == 0 {
				return nil
			}
			if err := l.record(ctx, tx, marks); err != nil {
				return err
			}
			return tx.Write(ctx, s.set(ahead, floor))
		}, unknownPruning)
		if err != nil {
			return err
		}
		l.lowered = append(l.lowered, marks...)
	}
	return nil
}

// record writes the act with the first marks that are lowered, and keeps [LoweredProperty].
func (l *lowering) record(ctx context.Context, tx driver.Tx, marks []inspect.PruneMark) error {
	if len(l.lowered) == 0 {
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		act := l.request.Act
		if err := tx.Write(ctx, acts.Record(now, act.Operator, act.Reason, act.Action, act.Subject)); err != nil {
			return err
		}
	}
	if marks[0].Kind != inspect.MarkOfOwner {
		return nil
	}
	before, err := txn.ReadProperty(ctx, tx, schema.LockProperty, LoweredProperty)
	if err != nil {
		return err
	}
	latest, _ := time.Parse(time.RFC3339Nano, before) // zero if there is none
	for _, mark := range marks {
		latest = later(latest, mark.From)
	}
	return txn.WriteProperty(ctx, tx, LoweredProperty, before, latest.UTC().Format(time.RFC3339Nano))
}
