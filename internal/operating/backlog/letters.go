package backlog

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/deadletter"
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

// readLetters counts the dead letters whose messages are not handled. They are no further failures: each belongs to a delivery that
// was refused, was given up, or has stopped coming.
func (r *reader) readLetters(ctx context.Context, letters deadletter.Store, gates *gateTallies) error {
	page := deadletter.Page{Limit: ack.MaxPageLimit}
	count := 0
	lastKey := ""
	for range mostPages {
		byKey, err := ask(ctx, r, func(ctx context.Context) (map[string]deadletter.Reviews, error) {
			heads, next, err := letters.ListLetters(ctx, page)
			if err != nil {
				return nil, err
			}
			page.After = next
			var keys []string
			for _, h := range heads {
				// The letters of a key can be on two pages. Those of new_jobs have a place of their own.
				if h.Key != lastKey && !deadletter.IsOfNewJob(h.Key) {
					lastKey = h.Key
					keys = append(keys, h.Key)
				}
			}
			return letters.ReviewLetters(ctx, keys)
		})
		if err != nil {
			return err
		}
		for key, reviews := range byKey {
			dead := countDead(reviews, r.report.Now)
			count += dead
			if dead > 0 {
				gates.isReplayable[key] = slices.ContainsFunc(reviews, awaitsReplay)
				for _, t := range gates.of(key) {
					t.letters += dead
					if gates.isReplayable[key] {
						t.replayable++
					}
				}
			}
		}
		if page.After == "" || count >= ack.MaxPageLimit {
			break
		}
	}
	gates.isCut = gates.isCut || page.After != ""
	return nil
}

// awaitsReplay reports whether a letter is stuck until somebody replays it. The message of a provisional one counts as failing instead.
func awaitsReplay(letter deadletter.Review) bool {
	return !letter.Provisional && (letter.Obstacle == "" || letter.Obstacle == deadletter.Marked)
}

func countDead(reviews deadletter.Reviews, now time.Time) (n int) {
	for _, letter := range reviews {
		stillComes := letter.Provisional && now.Sub(letter.KeptAt) <= LongestSilence
		if letter.HandledAt.IsZero() && !stillComes {
			n++
		}
	}
	return n
}
