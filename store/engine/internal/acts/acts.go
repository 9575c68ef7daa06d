package acts

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var (
	actsAfter = table.NewQuery(schema.ActTable, "", "at act_key")
	lastActs  = table.With(actsAfter, table.Reversed)
)

// Record returns the write that inserts an entry into the audit log: which operator did what to which record, and why.
func Record(now time.Time, operator, reason, action string, subject countersign.Subject) driver.Write {
	act := audit.Act{At: eventrules.Microseconds(now), Operator: operator, Reason: reason, Action: action, Subject: subject}
	key := rand.Int64() //nolint:gosec // it only has to be new: acts are ordered by their time
	return table.Insert(schema.ActTable, schema.ActRow{Key: key, Act: act}).Write
}

// Acts writes and lists the entries of the audit log. It implements [audit.Store]. A nil *Acts behaves like a closed
// store.
type Acts struct {
	db driver.Driver
}

// New returns the audit log for the store or transaction that h stands for.
func New(h *txn.Handle) *Acts {
	return &Acts{db: h.DB}
}

// RecordAct implements [audit.Store]. It adds an entry to the audit log, stamped with the database's time.
func (a *Acts) RecordAct(ctx context.Context, act audit.Act) error {
	if err := txn.CheckCall(ctx, a == nil, act.Check()); err != nil {
		return err
	}
	return txn.Run(ctx, a.db, func(ctx context.Context, tx driver.Tx) error {
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		return tx.Write(ctx, Record(now, act.Operator, act.Reason, act.Action, act.Subject))
	}, func(err error) error { return &audit.UnknownOutcomeError{Err: err} })
}

// ListActs implements [audit.Store]. It returns one page of the audit log.
func (a *Acts) ListActs(ctx context.Context, req audit.ListActs) (audit.Page, error) {
	if err := txn.CheckCall(ctx, a == nil, req.Check()); err != nil {
		return audit.Page{}, err
	}
	within := period{since: table.LowestPosition, until: highestPosition}
	if !req.Since.IsZero() {
		within.since[0] = req.Since.UnixMicro()
	}
	if !req.Until.IsZero() {
		within.until = table.Position{req.Until.UnixMicro(), math.MinInt64, math.MinInt64}
	}
	limit := cmp.Or(req.Limit, audit.DefaultPageLimit)
	list := a.listOldest
	if req.Newest {
		list = a.listNewest
	}
	rows, next, err := list(ctx, within, req.After, limit)
	if err != nil {
		return audit.Page{}, err
	}
	page := audit.Page{Acts: []audit.Act{}, Next: next}
	for _, row := range rows {
		page.Acts = append(page.Acts, row.Act)
	}
	return page, nil
}

// A period is the range of the audit log to list. Its bounds are positions in the log's sort order: time, then row key.
type period struct{ since, until table.Position }

var highestPosition = table.Position{math.MaxInt64, math.MaxInt64, math.MaxInt64}

var errCursor = &countersign.MalformedError{Field: "after", Reason: "is not from another page"}

func (a *Acts) listOldest(ctx context.Context, within period, cursor string, limit int) (rows []schema.ActRow, next string, err error) {
	after := within.since
	if cursor != "" {
		if _, err := fmt.Sscanf(cursor, "%d.%d", &after[0], &after[1]); err != nil {
			return nil, "", errCursor
		}
	}
	rows, err = readActs(ctx, a, actsAfter, after, limit)
	rows = keepBefore(rows, within.until)
	if len(rows) == limit {
		next = cursorOf(rows[limit-1])
	}
	return rows, next, err
}

// listNewest returns a page of audit log entries, newest first. The cursor holds the time and key of two entries of the
// previous page: first the oldest, then the newest. The new page continues before the oldest. The previous page's time
// span is used to estimate how far back to read.
func (a *Acts) listNewest(ctx context.Context, within period, cursor string, limit int) (rows []schema.ActRow, next string, err error) {
	backward := table.Backward[schema.ActRow]{PositionOf: positionOf, Read: a.between}
	switch {
	case cursor != "":
		var before, top table.Position
		if _, err := fmt.Sscanf(cursor, "%d.%d.%d.%d", &before[0], &before[1], &top[0], &top[1]); err != nil {
			return nil, "", errCursor
		}
		rows, err = backward.Last(ctx, within.since, before, top, limit)
	case within.until != highestPosition:
		top := within.until
		// The time span of the previous page estimates how far back to read the audit log. The first page has no
		// previous one, so pretend that there was one that spanned an hour.
		top[0] += time.Hour.Microseconds()
		rows, err = backward.Last(ctx, within.since, within.until, top, limit)
	default:
		rows, err = readActs(ctx, a, lastActs, within.since, limit)
	}
	if len(rows) == limit {
		next = cursorOf(rows[limit-1]) + "." + cursorOf(rows[0])
	}
	return rows, next, err
}

func positionOf(row schema.ActRow) table.Position { return table.Position{row.At.UnixMicro(), row.Key} }

func cursorOf(row schema.ActRow) string { return fmt.Sprintf("%d.%d", row.At.UnixMicro(), row.Key) }

func (a *Acts) between(ctx context.Context, after, before table.Position, limit int) ([]schema.ActRow, error) {
	if after[2] < 0 && after[1] > math.MinInt64 {
		// The entry at the position after must be included here, but the query returns only entries with a greater
		// position. So lower that position's row key by one.
		after[1]--
	}
	rows, err := readActs(ctx, a, actsAfter, after, limit)
	return keepBefore(rows, before), err
}

func keepBefore(rows []schema.ActRow, before table.Position) []schema.ActRow {
	return slices.DeleteFunc(rows, func(row schema.ActRow) bool { return positionOf(row).Compare(before) >= 0 })
}

func readActs(ctx context.Context, a *Acts, query *table.Query[schema.ActRow], after table.Position, limit int) ([]schema.ActRow, error) {
	read := table.Find(query, schema.ActRow{Key: after[1], Act: audit.Act{At: time.UnixMicro(after[0])}})
	read.Limit = limit
	if err := a.db.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	return read.Rows(), nil
}
