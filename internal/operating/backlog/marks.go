package backlog

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/port/deadletter"
)

// A markTally counts the dead letters that are marked for replay. They are in no number of their own, because each still counts as
// refused or failing.
type markTally struct {
	all      int
	untaken  int
	handlers []string      // of those that nobody takes
	longest  time.Duration // that one has waited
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
	var wanted []port.Work
	for _, handler := range slices.Sorted(maps.Keys(byHandler)) {
		wanted = append(wanted, port.Work{Kind: port.ConsumerDuty, Name: handler})
	}
	isUnhandled, err := r.findUnhandled(ctx, wanted) // a consumer of 1d212f7b is not listed, and takes no marks either
	if err != nil {
		return err
	}
	for _, work := range wanted {
		for _, t := range gates.of(work.Name + ":") {
			t.marks.add(byHandler[work.Name], isUnhandled[work], r.report.Now)
		}
	}
	return nil
}

// add counts the marks of one handler.
func (t *markTally) add(marks []deadletter.Mark, isUntaken bool, now time.Time) {
	t.all += len(marks)
	for _, m := range marks {
		t.longest = max(t.longest, now.Sub(m.At))
	}
	if isUntaken {
		t.untaken += len(marks)
		t.handlers = append(t.handlers, marks[0].Handler)
	}
}

func (t markTally) addNotes(p *Place) {
	if t.all > 0 {
		p.addNote("%s marked for replay", p.counted(t.all, "is", "are"))
	}
	if t.longest > time.Minute { // also a running consumer can be unable to take it
		p.addNote("the oldest mark has waited for %s", Counted(int(t.longest/time.Minute), "minute", "minutes"))
	}
	if t.untaken > 0 {
		p.addNote("nobody takes %s, because no listed process handles %s", p.counted(t.untaken, "mark", "marks"), strings.Join(t.handlers, " or "))
	}
}
