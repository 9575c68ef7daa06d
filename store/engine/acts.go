package engine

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
)

// An actRow is one decision of an operator.
type actRow struct {
	Key int64 // tells acts of the same time apart
	audit.Act
}

var (
	actTable = newTable("acts", func(r *actRow) []tableColumn {
		return []tableColumn{
			keyColumn("at", &r.At),
			keyColumn("act_key", &r.Key),
			requiredColumn("operator", &r.Operator),
			requiredColumn("action", &r.Action),
			requiredColumn("subject", (*string)(&r.Subject)),
			requiredColumn("reason", &r.Reason),
		}
	})
	actsAfter = actTable.query("", "at act_key")
)

// recordAct returns the write that records an act.
func recordAct(now time.Time, operator, reason, action string, subject countersign.Subject) driver.Write {
	return actTable.insert(actRow{newKey(now), audit.Act{At: eventrules.Microseconds(now), Operator: operator, Reason: reason, Action: action, Subject: subject}}).Write
}

// Acts implements [audit.Store]. A nil *Acts behaves like a closed store.
type Acts struct {
	db driver.Driver
}

// newActs returns the audit log of a handle.
func newActs(h *handle) *Acts {
	return &Acts{db: h.DB}
}

var _ audit.Store = (*Acts)(nil)

// RecordAct implements [audit.Store].
func (a *Acts) RecordAct(ctx context.Context, act audit.Act) error {
	if err := checkCall(ctx, a == nil, act.Check()); err != nil {
		return err
	}
	return change(ctx, a.db, func(ctx context.Context, tx driver.Tx) error {
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		return tx.Write(ctx, recordAct(now, act.Operator, act.Reason, act.Action, act.Subject))
	}, func(err error) error { return &audit.UnknownOutcomeError{Err: err} })
}

// ListActs implements [audit.Store].
func (a *Acts) ListActs(ctx context.Context, req audit.ListActs) (audit.Page, error) {
	if err := checkCall(ctx, a == nil, req.Check()); err != nil {
		return audit.Page{}, err
	}
	after := actRow{Key: math.MinInt64}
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
	read := actsAfter.find(after)
	read.Limit = cmp.Or(req.Limit, audit.DefaultPageLimit)
	if err := a.db.Read(ctx, &read.Read); err != nil {
		return audit.Page{}, err
	}
	page := audit.Page{Acts: []audit.Act{}}
	for row := range read.each {
		page.Acts = append(page.Acts, row.Act)
		if len(page.Acts) == read.Limit {
			page.Next = fmt.Sprintf("%d.%d", row.At.UnixMicro(), row.Key)
		}
	}
	return page, nil
}
