package backlog

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/registry"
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

// A markTally counts the dead letters that are marked for replay. They are in no number of their own, because each still counts as
// refused or failing.
type markTally struct {
	all     int
	longest time.Duration // that one has waited

	withoutConsumer, withoutDecoder untakenMarks
}

// untakenMarks are the marks that nobody takes for one reason.
type untakenMarks struct {
	count    int
	handlers []string
}

func (u *untakenMarks) add(handler string, count int) {
	u.count += count
	u.handlers = append(u.handlers, handler)
}

// readMarks counts the first marks, and finds those that nobody takes.
func (r *reader) readMarks(ctx context.Context, letters deadletter.Store, gates *gateTallies) error {
	page := deadletter.Page{Limit: ack.MaxPageLimit}
	marks, err := ask(ctx, r, func(ctx context.Context) (marks []deadletter.Mark, err error) {
		marks, page.After, err = letters.ListMarks(ctx, page)
		return marks, err
	})
	if err != nil || len(marks) == 0 {
		return err
	}
	gates.isCut = gates.isCut || page.After != ""
	byHandler := map[string][]deadletter.Mark{}
	for _, m := range marks {
		byHandler[m.Handler] = append(byHandler[m.Handler], m)
	}
	handlers := slices.Sorted(maps.Keys(byHandler))
	var wanted []registry.Work
	for _, handler := range handlers {
		for _, kind := range []registry.DutyKind{registry.ConsumerDuty, registry.GateDuty, registry.ReplayDuty} {
			wanted = append(wanted, registry.Work{Kind: kind, Name: handler})
		}
	}
	isUnhandled, err := r.findUnhandled(ctx, wanted)
	if err != nil {
		return err
	}
	for _, handler := range handlers {
		marks := byHandler[handler]
		for _, t := range gates.of(handler + ":") {
			t.marks.add(marks, r.report.Now)
			switch {
			case isUnhandled[registry.Work{Kind: registry.ConsumerDuty, Name: handler}] && isUnhandled[registry.Work{Kind: registry.GateDuty, Name: handler}]:
				t.marks.withoutConsumer.add(handler, len(marks))
			case isUnhandled[registry.Work{Kind: registry.ReplayDuty, Name: handler}]:
				t.marks.withoutDecoder.add(handler, len(marks))
			}
		}
	}
	return nil
}

// add counts the marks of one handler.
func (t *markTally) add(marks []deadletter.Mark, now time.Time) {
	t.all += len(marks)
	for _, m := range marks {
		t.longest = max(t.longest, now.Sub(m.At))
	}
}

func (t markTally) addNotes(p *Place) {
	if t.all > 0 {
		p.addCountToNote("%s marked for replay", p.counted(t.all, "is", "are"))
	}
	if t.longest > time.Minute { // also a running consumer can be unable to take it
		p.addNote("the oldest replay request has waited for %s", Counted(int(t.longest/time.Minute), "minute", "minutes"))
	}
	if u := t.withoutConsumer; u.count > 0 {
		p.addNote("nobody takes %s, because no listed process handles %s", p.counted(u.count, "mark", "marks"), strings.Join(u.handlers, " or "))
	}
	if u := t.withoutDecoder; u.count > 0 {
		p.addNote("nobody takes %s, because no source of %s can decode dead letters: update the broker's module, or implement ack.ReplaySource",
			p.counted(u.count, "mark", "marks"), strings.Join(u.handlers, " or "))
	}
}
