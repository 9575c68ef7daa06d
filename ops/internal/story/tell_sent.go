package story

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/ops/internal/record"
)

const unknownOrigin = "The cause and the tenant of an outbox message are unknown if an earlier release has stored it."

// maySend reports whether the user's code can have run for a record. Only jobs and effects say for sure that it has not.
func maySend(s countersign.Subject, r relatives) bool {
	kind := record.KindOf(s)
	return !r.until.IsZero() || kind == countersign.MessageSubject || kind == countersign.DeliverySubject || kind == countersign.PartitionSubject
}

// findSent returns the outbox messages that have a cause, the unfinished ones first.
func (t *teller) findSent(ctx context.Context, cause countersign.Subject, r relatives) ([]inspect.SentEffect, error) {
	if t.onlyBlockers || !maySend(cause, r) {
		return nil, nil
	}
	req := inspect.FindSent{Cause: cause, Limit: t.mostFound(), IsThorough: t.isThorough}
	if t.used.searches <= maxSearches && t.WorkLeft > 0 {
		req.Times = timesOfSending(r)
		if r.id != "" {
			req.Owner = reserved.OwnerOfKey(r.id)
		}
	}
	sent, canFind, err := t.FindSent(ctx, req)
	switch {
	case err != nil:
		return nil, err
	case !canFind:
		t.unknown("This store can't be searched for the outbox messages that a record has sent.")
	case sent.MissesPending:
		t.cut("Too many outbox messages are pending to look at the causes of all. If you miss one, search for its key.")
	case sent.MissesPublished:
		t.unknown("All pending outbox messages were looked at, but not all published ones. If you miss one, search for its key.")
	}
	if sent.HasMore {
		t.cut("%s has sent too many outbox messages to look at all of them.", cause)
	}
	if !sent.LastUnknown.IsZero() && !sent.LastUnknown.Before(r.from) {
		t.unknown(unknownOrigin)
	}
	return sent.Effects, nil
}

// timesOfSending returns when a record has most likely sent its messages: at its beginning, just before its end, or in its last step.
func timesOfSending(r relatives) (times []time.Time) {
	if r.until.IsZero() {
		return nil
	}
	const transaction = time.Second // how long before its commit a message is usually sent
	times = []time.Time{r.from, r.until.Add(-transaction)}
	if len(r.commits) > 0 {
		times = slices.Insert(times, 1, r.commits[len(r.commits)-1].Add(-transaction))
	}
	return slices.CompactFunc(times, func(a, b time.Time) bool { return a.Unix() == b.Unix() })
}

// splitSent returns the subjects of the outbox messages that were not applied, and of the others.
func (t *teller) splitSent(sent []inspect.SentEffect) (open, applied []countersign.Subject) {
	for _, e := range sent {
		t.factsOf(e.Subject()).isFoundByCause = true
		if e.IsApplied {
			applied = append(applied, e.Subject())
		} else {
			open = append(open, e.Subject())
		}
	}
	return open, applied
}
