package ack

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/runner"
)

// lookUp asks the system that decides. Without an answer, the finding is zero.
func (g *Gate) lookUp(ctx context.Context, r Record) Finding {
	if g.c.Lookup == nil {
		return Finding{}
	}
	var f Finding
	err := runner.CallAside(ctx, DefaultTimeout, func(ctx context.Context) (err error) {
		f, err = g.c.Lookup(ctx, r)
		return err
	})
	if err == nil && f.Evidence != "" {
		err = countersign.CheckIdentity("evidence", f.Evidence)
	}
	if err != nil {
		g.o.Logger.WarnContext(ctx, "ack: an effect could not be looked up", "subject", countersign.NewSubject(countersign.DeliverySubject, r.Key), "error", g.c.redact(err))
		return Finding{}
	}
	return f
}

// reconcile looks up an effect whose outcome is unknown.
func (t *task) reconcile() bool {
	if t.record.State != EffectIndeterminate {
		return t.recordWithRetry(Step{Event: ResponseLost}) == nil
	}
	switch f := t.lookUp(t.ctx, t.record); {
	case f.Evidence != "":
		return t.recordWithRetry(t.c.confirmationSteps(Step{Event: Found, Value: f.Evidence}, "")...) == nil
	case f.Absent:
		return t.recordWithRetry(Step{Event: Absent}) == nil
	}
	level := slog.LevelInfo
	if t.record.Attempt == t.owner || t.foundOpen { // this delivery has made it uncertain, or is the first to notice
		level = slog.LevelError
	}
	t.log.Log(t.ctx, level, "ack: nobody knows whether an effect has happened", "attempt_id", t.record.Attempt, "reviewer", t.c.Reviewer)
	return t.giveBack("nobody knows whether the effect has happened", t.c.pause(t.record.Deliveries))
}

// Reconciled says how many effects were looked up, and with which result.
type Reconciled struct{ Found, Absent, Unknown int }

// Reconcile looks up the effects whose outcome is unknown. [Gate.Run] calls it every [Options].ReconcileEvery. It only updates the
// records: a message is acknowledged, or handled again, at its next delivery.
func (g *Gate) Reconcile(ctx context.Context) (Reconciled, error) {
	var all Reconciled
	switch {
	case g == nil:
		return all, &countersign.MalformedError{Field: "gate", Reason: "is nil"}
	case g.ledger == nil:
		return all, errZeroGate
	case ctx == nil:
		return all, &countersign.MalformedError{Field: "context", Reason: "is nil"}
	}
	for req := (ListEvidence{State: EffectIndeterminate}); ; {
		page, err := g.ledger.ListEvidence(ctx, req)
		if err != nil {
			return all, err
		}
		for _, r := range page.Records {
			if !strings.HasPrefix(r.Key, g.c.OperationScope+":") || r.IsReserved() {
				continue
			}
			if err := g.reconcile(ctx, r, &all); err != nil {
				return all, err
			}
		}
		if req.After = page.Next; req.After == "" {
			return all, nil
		}
	}
}

func (g *Gate) reconcile(ctx context.Context, r Record, all *Reconciled) error {
	t := &task{Gate: g, ctx: ctx, key: r.Key, owner: g.o.ID + "/" + rand.Text(), log: g.o.Logger.With("subject", countersign.NewSubject(countersign.DeliverySubject, r.Key))}
	t.version.Store(r.FencingVersion)
	reserved, err := t.recordSteps(ctx, Step{Event: Reserve})
	if errors.Is(err, countersign.ErrRefused) || errors.Is(err, countersign.ErrRetryable) { // somebody else has it
		return nil
	} else if err != nil {
		return err
	}
	t.version.Store(reserved.FencingVersion)
	steps, count := []Step{}, &all.Unknown
	switch f := t.lookUp(ctx, reserved); {
	case f.Evidence != "":
		steps, count = []Step{{Event: Found, Value: f.Evidence}}, &all.Found
	case f.Absent:
		steps, count = []Step{{Event: Absent}}, &all.Absent
	}
	if err := t.recordWithRetry(append(steps, Step{Event: GiveBack})...); err != nil {
		return err
	}
	*count++
	return nil
}
