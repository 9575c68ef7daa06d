package flow

import (
	"fmt"
	"sync"
	"time"
)

// This file finds two slips that [Options].Strict does not hold, because correct flows can look the same. Each is logged once for a kind.

const (
	droppedFieldWarning = "worker: a flow continues after a signal or a result with a field that this code doesn't know, so its next round " +
		"can lack that field: deploy the code that reads a new field before the code that sets it"
	passedDateWarning = "worker: a flow sleeps until the same past date in each round, and may repeat its effects every second: " +
		"move the date before Continue, or wait with First and Until, which flow.Options.Strict holds"
)

// warnOnce logs a warning, unless the flow's kind has got it already in this worker.
func (f *Run) warnOnce(warning, problem string) {
	if f.live == nil {
		return
	}
	if _, isLogged := f.warned.LoadOrStore(warning, true); !isLogged {
		f.live.attempt.Host().Logger().Warn(warning, "error", problem)
	}
}

// noteUnknownField follows a signal or a result that the handler has got. field can be empty.
func (f *Run) noteUnknownField(field string) {
	if field != "" {
		f.unknownField = field
	}
}

// warnOfDroppedField is called by Continue.
func (f *Run) warnOfDroppedField() {
	if f.unknownField != "" {
		f.warnOnce(droppedFieldWarning, fmt.Sprintf("a value of this round has the field %.80q", f.unknownField))
	}
}

// passedDates has the last sleep of some flows whose date had passed before it began. A flow that repeats its date runs every second, so
// it soon comes to the same worker again, and the history need not store this.
type passedDates struct {
	mu     sync.Mutex
	byStep map[stepOfFlow]passedDate
}

type stepOfFlow struct{ job, name string }

type passedDate struct {
	round int
	date  time.Time
}

// mostPassedDates bounds the memory.
const mostPassedDates = 10_000

// warnOfPassedDate follows a sleep that ends at once. A flow that catches up has another date in each round, and one that has waited for
// something else in its previous round is in no tight loop.
func (s *step) warnOfPassedDate(date time.Time) {
	f := s.run
	isInLoop := f.round.Idle > 0 || f.round.FollowsWork
	if date.IsZero() || !isInLoop {
		return
	}
	dates := &f.passedDates
	dates.mu.Lock()
	if dates.byStep == nil || len(dates.byStep) >= mostPassedDates {
		dates.byStep = map[stepOfFlow]passedDate{}
	}
	key := stepOfFlow{f.job, s.Name}
	last := dates.byStep[key]
	dates.byStep[key] = passedDate{f.round.Number, date}
	dates.mu.Unlock()
	if last.round < f.round.Number && last.date.Equal(date) {
		f.warnOnce(passedDateWarning, fmt.Sprintf("%s has the date %s again", s, date.Format(time.RFC3339)))
	}
}
