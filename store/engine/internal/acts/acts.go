package acts

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var actsAfter = schema.ActTable.Query("", "at act_key")

// Record returns the write that records an act.
func Record(now time.Time, operator, reason, action string, subject countersign.Subject) driver.Write {
	return schema.ActTable.Insert(schema.ActRow{Key: txn.NewKey(now), Act: audit.Act{At: eventrules.Microseconds(now), Operator: operator, Reason: reason, Action: action, Subject: subject}}).Write
}

// Acts implements [audit.Store]. A nil *Acts behaves like a closed store.
type Acts struct {
	db driver.Driver
}

// New returns the audit log of a handle.
func New(h *txn.Handle) *Acts {
	return &Acts{db: h.DB}
}

// RecordAct implements [audit.Store].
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

// ListActs implements [audit.Store].
func (a *Acts) ListActs(ctx context.Context, req audit.ListActs) (audit.Page, error) {
	if err := txn.CheckCall(ctx, a == nil, req.Check()); err != nil {
		return audit.Page{}, err
	}
	after := schema.ActRow{Key: math.MinInt64}
	if after.At = req.Since; req.Since.IsZero() {
		after.At = time.UnixMicro(math.MinInt64)
	}
	if req.After != "" {
		var at int64
		if _, err := fmt.Sscanf(req.After, "%d.%d", &at, &after.Key); err != nil {
			return audit.Page{}, &countersign.MalformedError{Field: "after", Reason: "is not from another page"}
		}
		after.At = time.UnixMicro(at)
	}
	read := actsAfter.Find(after)
	read.Limit = cmp.Or(req.Limit, audit.DefaultPageLimit)
	if err := a.db.Read(ctx, &read.Read); err != nil {
		return audit.Page{}, err
	}
	page := audit.Page{Acts: []audit.Act{}}
	for row := range read.Each {
		page.Acts = append(page.Acts, row.Act)
		if len(page.Acts) == read.Limit {
			page.Next = fmt.Sprintf("%d.%d", row.At.UnixMicro(), row.Key)
		}
	}
	return page, nil
}
