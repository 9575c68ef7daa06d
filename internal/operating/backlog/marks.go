package backlog

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/registry"
)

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
