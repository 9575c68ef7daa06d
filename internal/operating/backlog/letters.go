package backlog

import (
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/port/deadletter"
)

// mostFailures is after how many failed attempts a message of ack.Once counts as stuck.
const mostFailures = 10

// IsStuckFailure reports whether a failing message needs an operator: it has failed often, or for long, or has stopped coming.
func IsStuckFailure(f deadletter.Failure, now time.Time) bool {
	return f.Attempts >= mostFailures || now.Sub(f.FirstAt) > LongestSilence
}

// readFailures counts the failing messages. The gate of each is its handler.
func (r *reader) readFailures(ctx context.Context, letters deadletter.Store, gates *gateTallies) error {
	page := deadletter.Page{Limit: ack.MaxPageLimit}
	count := 0
	for range mostPages {
		failures, err := ask(ctx, r, func(ctx context.Context) (failures []deadletter.Failure, err error) {
			failures, page.After, err = letters.ListFailures(ctx, page)
			return failures, err
		})
		if err != nil {
			return err
		}
		for _, f := range failures {
			for _, t := range gates.named(f.Handler) {
				t.addFailure(f, r.report.Now)
			}
		}
		count += len(failures)
		if page.After == "" || count >= ack.MaxPageLimit {
			break
		}
	}
	gates.isCut = gates.isCut || page.After != ""
	return nil
}

// addFailure counts the wait of a message from its latest attempt, as for a gate.
func (t *gateTally) addFailure(f deadletter.Failure, now time.Time) {
	t.noteWaiting(f.LastAt, countersign.NewSubject(countersign.MessageSubject, f.Handler, f.ID))
	t.failing++
	if IsStuckFailure(f, now) {
		t.poisoned++
	} else {
		t.Waiting++
	}
}

// readLetters counts the dead letters. They are no further failures: each belongs to a delivery that was refused, was given up,
// or has stopped coming.
func (r *reader) readLetters(ctx context.Context, letters deadletter.Store, gates *gateTallies) error {
	page := deadletter.Page{Limit: ack.MaxPageLimit}
	heads, err := ask(ctx, r, func(ctx context.Context) (heads []deadletter.Head, err error) {
		heads, page.After, err = letters.ListLetters(ctx, page)
		return heads, err
	})
	gates.isCut = gates.isCut || page.After != ""
	for _, h := range heads {
		if h.Provisional && r.report.Now.Sub(h.KeptAt) <= LongestSilence { // its message still comes
			continue
		}
		for _, t := range gates.of(h.Key) {
			t.letters++
		}
	}
	return err
}
