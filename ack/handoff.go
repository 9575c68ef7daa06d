package ack

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/relay"
)

// EffectID names an effect of a durable owner, for [Evidence].Handoff.
func EffectID(owner, effect string) string { return fmt.Sprintf("%d:%s/%s", len(owner), owner, effect) }

// LookUpEffect returns a [Contract].Lookup for effects that a relay of this library publishes. The handoff must be made
// by [EffectID]. The effect's receipt decides, whoever has recorded it. If the store has neither the effect nor its receipt, the error
// matches [countersign.ErrRefused], and a gate lists the message for operators as [EffectIndeterminate].
func LookUpEffect(db durable.Store) func(ctx context.Context, r Record) (Finding, error) {
	return func(ctx context.Context, r Record) (Finding, error) {
		prefix, name, _ := strings.Cut(r.Handoff, ":")
		length, err := strconv.Atoi(prefix)
		if err != nil || length < 1 || length >= len(name) || name[length] != '/' {
			return Finding{}, &countersign.MalformedError{Field: "handoff", Reason: "was not made by EffectID"}
		}
		owner, effect := name[:length], name[length+1:]
		outcome := r.HandoffOutcome
		if outcome == "" {
			outcome, err = readOutcome(ctx, db, owner, effect)
		}
		switch {
		case err != nil || outcome == "":
			return Finding{}, err
		case outcome == durable.Rejected:
			return Finding{Absent: true, Reason: "the receiver has rejected it"}, nil
		}
		return Finding{Evidence: r.Handoff}, nil
	}
}

// errEffectMissing says that waiting for a relay is useless: the effect was never committed, or was deleted.
var errEffectMissing = &countersign.MalformedError{Field: "handoff", Reason: "names an effect that is not in the store"}

// An effectLister is the part of [relay.Operations] that finds a receipt by its effect.
type effectLister interface {
	ListEffects(ctx context.Context, req relay.ListEffects) ([]relay.EffectStatus, error)
}

// readOutcome returns the outcome in an effect's receipt, or nothing while the effect is pending.
func readOutcome(ctx context.Context, db durable.Store, owner, effect string) (durable.Outcome, error) {
	lister, canList := db.(effectLister)
	// A relay gives a receipt the id of its effect, so this read is usually the only one.
	outcome, err := loadOutcome(ctx, db, durable.LoadOwner{Owner: owner, Parts: &durable.Parts{Receipts: []string{effect}, Pending: !canList}}, effect)
	if _, unknown := errors.AsType[*durable.UnknownOwnerError](err); unknown {
		return "", errors.Join(err, errEffectMissing)
	}
	if !errors.Is(err, errEffectMissing) {
		return outcome, err
	}
	if !canList {
		return loadOutcome(ctx, db, durable.LoadOwner{Owner: owner}, effect)
	}
	found, err := lister.ListEffects(ctx, relay.ListEffects{Owner: owner, ID: effect})
	switch {
	case err != nil:
		return "", err
	case len(found) == 0:
		return "", errEffectMissing
	case found[0].Receipt == nil:
		return "", nil
	}
	return found[0].Receipt.Outcome, nil
}

// loadOutcome is like readOutcome, but looks only at the parts of the owner that req loads.
func loadOutcome(ctx context.Context, db durable.Store, req durable.LoadOwner, effect string) (durable.Outcome, error) {
	img, err := db.LoadOwner(ctx, req)
	if err != nil {
		return "", err
	}
	for _, receipt := range img.Receipts {
		if receipt.EffectID == effect {
			return receipt.Outcome, nil
		}
	}
	if slices.ContainsFunc(img.Pending, func(e durable.Effect) bool { return e.ID == effect }) {
		return "", nil
	}
	return "", errEffectMissing
}

const (
	firstPoll   = 20 * time.Millisecond // the first pause between two look-ups of an effect that a relay publishes; it doubles each time
	longestPoll = time.Second
)

// awaitPublication waits until a relay has published the effect, or until the time of the reservation is over.
func (t *task) awaitPublication() verdict {
	for pause := firstPoll; ; pause = min(2*pause, longestPoll) {
		f, err := t.lookUp(t.ctx, t.record)
		switch {
		case errors.Is(err, errEffectMissing):
			return t.store(Step{Event: ResponseLost, Value: errEffectMissing.Error()})
		case f.Evidence != "":
			return t.store(t.c.confirmationSteps(Step{Event: Evidenced, Value: f.Evidence}, "")...)
		case f.Absent:
			return t.store(Step{Event: Denied, Value: t.c.redactText(f.Reason)})
		}
		t.progress.Store(true)
		if runner.Sleep(t.ctx, pause) != nil {
			return t.giveBack(reasonUnpublished, t.c.pause(t.record.Deliveries))
		}
	}
}
