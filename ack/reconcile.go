package ack

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"math"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/internal/runner"
)

// lookUp asks the system that decides. Without an answer, the finding is zero. It logs its error.
func (g *Gate) lookUp(ctx context.Context, r Record) (Finding, error) {
	if r.isHarmless() { // only an older release makes such an attempt indeterminate
		return Finding{Absent: true}, nil
	}
	if g.c.Lookup == nil {
		return Finding{}, nil
	}
	// An earlier version of the contract may have made the call without a key. A look-up by key can't see that call: it
	// would report it as absent, or take the empty key for no filter and find another call. A look-up by something
	// else, such as the order's number, can still find it. So only evidence counts, and an operator decides the rest.
	hadNoKey := r.Terms.Effect == ExternalWithoutLookup
	if hadNoKey {
		r.ProviderKey = r.unusedProviderKey()
	}
	var f Finding
	err := runner.CallAside(ctx, callbackTimeout, func(ctx context.Context) (err error) {
		f, err = g.c.Lookup(countersign.WithCause(ctx, countersign.NewSubject(countersign.DeliverySubject, r.Key)), r)
		return err
	})
	if err == nil && f.Evidence != "" {
		err = countersign.CheckIdentity("evidence", f.Evidence)
	}
	if err != nil {
		g.o.Logger.WarnContext(ctx, "ack: an effect could not be looked up", "subject", countersign.NewSubject(countersign.DeliverySubject, r.Key), "error", g.c.redact(err))
		return Finding{}, err
	}
	if hadNoKey {
		f.Absent = false
	}
	return f, nil
}

// reconcile looks up an effect whose outcome is unknown.
func (t *task) reconcile() verdict {
	if t.record.State == Reserved && t.record.isHarmless() {
		const reason = "the reservation had ended before the ledger answered"
		return t.giveBack(reason, t.outagePause(1), Step{Event: Interrupted, Value: reason})
	}
	if t.record.State != EffectIndeterminate {
		return t.store(Step{Event: ResponseLost})
	}
	f, _ := t.lookUp(t.ctx, t.record)
	return t.recordFinding(f)
}

// recordFinding follows the look-up of an indeterminate effect.
func (t *task) recordFinding(f Finding) verdict {
	switch {
	case f.Evidence != "":
		return t.store(t.c.confirmationSteps(Step{Event: Found, Value: f.Evidence}, "")...)
	case f.Absent:
		return t.store(Step{Event: Absent})
	}
	level := slog.LevelInfo
	if t.record.Attempt == t.owner || t.foundOpen { // this delivery has made it uncertain, or is the first to notice
		level = slog.LevelError
	}
	t.log.Log(t.ctx, level, "ack: nobody knows whether an effect has happened", "attempt_id", t.record.Attempt, "reviewer", t.c.Reviewer)
	return t.giveBack(reasonInDoubt, t.c.pause(t.record.Deliveries))
}

// Reconciled says how many effects were looked up, and with which result.
type Reconciled struct{ Found, Absent, Unknown int }

// Reconcile looks up the effects that no worker holds and whose outcome is unknown: lost answers, calls whose reservation has ended
// without an answer, and handoffs that wait for a relay. A call that stays unknown and can't be repeated becomes
// [EffectIndeterminate], also without a Lookup, so that operators see it. Reconcile only updates the records: a message is
// acknowledged, or handled again, at its next delivery.
//
// [Gate.Run] reconciles every [Options].ReconcileEvery. While fewer than 1,000 records wait in the whole ledger, no
// finished record is read: see [ListEvidence].Waiting. Otherwise Reconcile reads all records of the contract's scope.
// Run spreads that out: each round takes those in the state EffectIndeterminate, and the next 10,000 of the others.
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
	_, err := g.reconcileRound(ctx, "", math.MaxInt, &all)
	return all, err
}

// pagesPerRound is how many pages of records a running gate reads in a round, to find open calls and handoffs.
const pagesPerRound = 10

// keepReconciling reconciles until ctx ends.
func (g *Gate) keepReconciling(ctx context.Context) {
	cursor := ""
	for runner.Sleep(ctx, g.o.ReconcileEvery) == nil {
		var err error
		cursor, err = g.reconcileRound(ctx, cursor, pagesPerRound, &Reconciled{})
		if err != nil && ctx.Err() == nil {
			g.o.Logger.WarnContext(ctx, "ack: effects were not looked up", "error", err)
		}
	}
}

// reconcileRound reconciles all indeterminate effects, and then the open calls and handoffs. If it has to scan for
// those, it reads some pages after the cursor. It returns the next cursor, also with an error. An empty cursor is the
// beginning.
func (g *Gate) reconcileRound(ctx context.Context, cursor string, pages int, all *Reconciled) (string, error) {
	if setup, ok := port.Of(g.ledger).(port.Setup); ok {
		setup.AdvanceBackfill(ctx)
	}
	if _, err := g.reconcileList(ctx, EffectIndeterminate, "", math.MaxInt, all); err != nil {
		return cursor, err
	}
	if waiting, isComplete := g.listWaiting(ctx); isComplete {
		return cursor, g.reconcileRecords(ctx, "", waiting, all)
	}
	return g.reconcileList(ctx, "", cursor, pages, all)
}

// listWaiting returns the waiting records of all scopes, which include the open calls and handoffs, and reports whether
// one page holds them all. The list can't be limited to a scope, so further pages would make a small gate read the
// backlog of all others. An error only means that the caller must scan: a wrapper may refuse a list beyond its scope,
// and the scan reports an outage itself.
func (g *Gate) listWaiting(ctx context.Context) (records []Record, isComplete bool) {
	page, err := g.ledger.ListEvidence(ctx, ListEvidence{Waiting: true, Limit: MaxPageLimit})
	return page.Records, err == nil && page.Next == ""
}

// reconcileList reconciles the scope's records in a state. Without a state, it takes the open calls and handoffs.
func (g *Gate) reconcileList(ctx context.Context, state State, cursor string, pages int, all *Reconciled) (string, error) {
	prefix := g.c.OperationScope + ":"
	for range pages {
		page, err := g.ledger.ListEvidence(ctx, ListEvidence{State: state, After: cmp.Or(cursor, prefix), Limit: MaxPageLimit})
		if err != nil {
			return cursor, err
		}
		if err := g.reconcileRecords(ctx, state, page.Records, all); err != nil {
			return cursor, err
		}
		if page.Next == "" || slices.ContainsFunc(page.Records, g.isOfOtherScope) {
			return "", nil
		}
		cursor = page.Next
	}
	return cursor, nil
}

// reconcileRecords reconciles the open calls and handoffs among some records, and the records in a state. It skips
// those of other scopes, and those that a worker holds.
func (g *Gate) reconcileRecords(ctx context.Context, state State, records []Record, all *Reconciled) error {
	for _, r := range records {
		isOpen := r.State == state || r.State == PendingEffect || r.hasOpenCall()
		if !isOpen || r.IsReserved() || g.isOfOtherScope(r) {
			continue
		}
		if err := g.reconcileRecord(ctx, r, all); err != nil {
			return err
		}
	}
	return nil
}

func (g *Gate) isOfOtherScope(r Record) bool {
	return !strings.HasPrefix(r.Key, g.c.OperationScope+":")
}

// reconcileRecord looks up one effect. It reserves the record only to store a result, because a reservation fences off the evidence
// of a late handler. The fencing version refuses the result if another attempt has begun during the look-up.
func (g *Gate) reconcileRecord(ctx context.Context, r Record, all *Reconciled) error {
	if ctx.Err() != nil {
		return countersign.ContextError(ctx)
	}
	f, err := g.lookUp(ctx, r)
	missing := errors.Is(err, errEffectMissing) // no relay will publish the handoff
	count := &all.Unknown
	steps := []Step{{Event: Reserve}}
	if missing {
		r.Reason = errEffectMissing.Error()
	}
	if r.needsResponseLost() || r.State == PendingEffect && !r.Unanswered {
		steps = append(steps, Step{Event: ResponseLost, Value: r.Reason})
	}
	switch {
	case f.Evidence != "":
		count = &all.Found
		steps = append(steps, r.closingSteps(Step{Event: Found, Value: f.Evidence})...)
	case f.Absent:
		count = &all.Absent
		steps = append(steps, r.closingSteps(Step{Event: Absent})...)
	case r.hasOpenCall() && !r.canRepeatCall(), r.State == PendingEffect && missing:
		steps = append(steps, Step{Event: GiveBack})
	default:
		all.Unknown++
		return nil
	}
	req := RecordEvidence{Request: rand.Text(), Key: r.Key, Owner: g.o.ID + "/" + rand.Text(), FencingVersion: r.FencingVersion, Steps: steps}
	res, err := repeat.WhileUnknown(ctx, repeats, func() (Recorded, error) { return g.ledger.RecordEvidence(ctx, req) })
	switch {
	case errors.Is(err, countersign.ErrRefused), errors.Is(err, countersign.ErrRetryable): // somebody else has it, or has changed it
		return nil
	case err != nil:
		return err
	case res.Record.State == EffectIndeterminate:
		subject := countersign.NewSubject(countersign.DeliverySubject, r.Key)
		g.o.Logger.ErrorContext(ctx, "ack: nobody knows whether an effect has happened", "subject", subject, "attempt_id", r.Attempt, "reviewer", g.c.Reviewer)
	}
	*count++
	return nil
}

// A Resolution is a person's decision about an effect whose outcome is unknown, or about a message that has used up its attempts. Set
// exactly one of Evidence, Absent, GiveUp and Reopen.
type Resolution struct {
	Record   Record // as the person has seen it. If more has happened since than another look-up, the decision is refused
	Operator string // who decides; the caller must have authenticated them
	Reason   string
	Evidence string // the effect has happened: the id of the evidence
	Absent   bool   // it has not. The message gets another attempt, even after its last one, unless its local transaction is committed
	GiveUp   bool   // nobody knows, or nobody may try again

	// Reopen gives the message all its attempts again, if [Record.CanReopen]. It is handled when it is sent again or
	// replayed. First make sure that nobody has compensated for its failure, or has sent it under another key.
	Reopen bool
}

// Resolve records a person's decision. If a worker has the message, the error is a [*ReservedError]. If the record can't be
// resolved like this, or if it has changed, it is a [*RefusedError].
func Resolve(ctx context.Context, l Ledger, r Resolution) (Record, error) {
	var decisions []Step
	if r.Evidence != "" {
		decisions = append(decisions, Step{Event: Found, Value: r.Evidence})
	}
	if r.Absent {
		decisions = append(decisions, Step{Event: Absent})
	}
	if r.GiveUp {
		decisions = append(decisions, Step{Event: GiveUp, Value: r.Reason})
	}
	if r.Reopen {
		decisions = append(decisions, Step{Event: Reopen})
	}
	if l == nil {
		return Record{}, &countersign.MalformedError{Field: "ledger", Reason: "is nil"}
	}
	if err := countersign.CheckIdentity("operator", r.Operator); err != nil {
		return Record{}, err
	}
	if len(decisions) != 1 {
		return Record{}, &countersign.MalformedError{Field: "resolution", Reason: "needs exactly one of Evidence, Absent, GiveUp and Reopen"}
	}
	known, err := l.GetEvidence(ctx, r.Record.Key)
	if err != nil {
		return Record{}, err
	}
	if seen := r.Record; known.State == seen.State && known.Attempt == seen.Attempt { // it was only looked up again
		r.Record.FencingVersion = known.FencingVersion
	}
	steps := known.stepsOfDecision(decisions[0])
	req := RecordEvidence{Request: rand.Text(), Key: r.Record.Key, FencingVersion: r.Record.FencingVersion, Owner: "operator/" + rand.Text(), Steps: steps, Operator: r.Operator, Reason: r.Reason}
	res, err := repeat.WhileUnknown(ctx, repeats, func() (Recorded, error) { return l.RecordEvidence(ctx, req) })
	return res.Record, err
}

// stepsOfDecision returns the steps that record a person's decision.
func (r Record) stepsOfDecision(decision Step) []Step {
	if decision.Event == Reopen {
		return []Step{decision}
	}
	steps := []Step{{Event: Reserve}}
	if r.needsResponseLost() {
		steps = append(steps, Step{Event: ResponseLost, Value: r.Reason})
	}
	return append(steps, r.closingSteps(decision)...)
}

// needsResponseLost reports whether the record has an open call that [Reserve] alone does not make [EffectIndeterminate]. Only that
// state accepts a decision.
func (r Record) needsResponseLost() bool { return r.hasOpenCall() && r.isKeyRecognised() }

// closingSteps returns a decision, followed by the end of the reservation. A record that the decision gives up keeps its last worker.
func (r Record) closingSteps(decision Step) []Step {
	if decision.Event == GiveUp || decision.Event == Absent && r.isHandedOver() {
		return []Step{decision}
	}
	return []Step{decision, {Event: GiveBack}}
}
