package ack

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/runner"
)

// EffectID names an effect of a durable owner, for [Evidence].Handoff.
func EffectID(owner, effect string) string { return fmt.Sprintf("%d:%s/%s", len(owner), owner, effect) }

// LookUpEffect returns a [Contract].Lookup for effects that a relay of this library publishes. The handoff must be made
// by [EffectID].
func LookUpEffect(db durable.Store) func(ctx context.Context, r Record) (Finding, error) {
	return func(ctx context.Context, r Record) (Finding, error) {
		prefix, name, _ := strings.Cut(r.Handoff, ":")
		length, err := strconv.Atoi(prefix)
		if err != nil || length < 1 || length >= len(name) || name[length] != '/' {
			return Finding{}, &countersign.MalformedError{Field: "handoff", Reason: "was not made by EffectID"}
		}
		owner, effect := name[:length], name[length+1:]
		img, err := db.LoadOwner(ctx, durable.LoadOwner{Owner: owner, Parts: &durable.Parts{Receipts: []string{effect}}})
		switch {
		case err != nil || len(img.Receipts) == 0:
			return Finding{}, err
		case img.Receipts[0].Outcome == durable.Rejected:
			return Finding{Absent: true, Reason: "the receiver has rejected it"}, nil
		}
		return Finding{Evidence: r.Handoff}, nil
	}
}

const (
	firstPoll   = 20 * time.Millisecond // the first pause between two look-ups of an effect that a relay publishes; it doubles each time
	longestPoll = time.Second
)

// awaitPublication waits until a relay has published the effect, or until the time of the reservation is over.
func (t *task) awaitPublication() bool {
	for pause := firstPoll; ; pause = min(2*pause, longestPoll) {
		switch f := t.lookUp(t.ctx, t.record); {
		case f.Evidence != "":
			return t.recordWithRetry(t.c.confirmationSteps(Step{Event: Evidenced, Value: f.Evidence}, "")...) == nil
		case f.Absent:
			return t.recordWithRetry(Step{Event: Denied, Value: t.c.redactText(f.Reason)}) == nil
		}
		t.progress.Store(true)
		if runner.Sleep(t.ctx, pause) != nil {
			return t.giveBack("the effect is not published yet", t.c.pause(t.record.Deliveries))
		}
	}
}
