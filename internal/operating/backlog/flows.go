package backlog

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
)

// mostWaits is how many different things a place names that its flows wait for.
const mostWaits = 10

// describeFlows adds what is different for a place whose jobs are flows.
func (p *Place) describeFlows(detail inspect.TriggerDetail, now time.Time) {
	p.Error = detail.HoldReason
	p.WaitsFor = describeWaits(detail.Waits, p.Later)
	if inspect.IsEndless(p.Next, now) {
		p.Next = time.Time{}
	}
	if len(detail.Deadlocked) > 0 {
		p.Deadlocked = len(detail.Deadlocked)
		p.Stuck += p.Deadlocked
		p.addCountToNote("%s in a cycle of order keys%s: cancel and undo one flow of the cycle to free the others",
			p.counted(p.Deadlocked, "flow is deadlocked", "flows are deadlocked"), nameSome(detail.Deadlocked))
	}
	p.describeListed(detail.Listed)
	p.OldSteps = detail.OldSteps
	if p.OldSteps > 0 {
		p.addCountToNote("%s first sent more than 24 hours ago, whose key the other system may have forgotten: give the step its outcome instead of a retry",
			p.counted(p.OldSteps, "flow has a step", "flows have a step"))
	}
	if p.Held > 0 { // last, because the error is about it
		p.addCountToNote("%s", p.counted(p.Held, "flow is held", "flows are held"))
	}
}

// describeListed tells of the flows that need attention, although they need not be stuck.
func (p *Place) describeListed(listed inspect.ListedFlows) {
	p.Unread = listed.Unread
	p.Warned = listed.Warned
	if ended := listed.Unread - listed.Overlooking; ended > 0 {
		p.addCountToNote("%s ended with unread signals", p.counted(ended, "flow has", "flows have"))
	}
	if listed.Overlooking > 0 {
		p.addCountToNote("%s signals for which a whole round has not waited", p.counted(listed.Overlooking, "unfinished flow has", "unfinished flows have"))
	}
	if len(listed.Large) > 0 {
		p.addCountToNote("%s four fifths of a limit of a round%s: end rounds earlier with Continue",
			p.counted(len(listed.Large), "flow has reached", "flows have reached"), nameSome(listed.Large))
	}
	if len(listed.Idle) > 0 {
		p.addCountToNote("%s called Continue at least %d times in a row without a wait or a signal%s",
			p.counted(len(listed.Idle), "flow has", "flows have"), flowstore.ManyIdleRounds, nameSome(listed.Idle))
	}
}

// nameSome returns the first of some ids in brackets, or "". It leaves out those of children, which their user has not chosen.
func nameSome(ids []string) string {
	const mostNamed = 3
	var named []string
	for _, id := range ids {
		if _, _, isChild := jobstep.ParseChildID(id); !isChild && len(named) < mostNamed {
			named = append(named, fmt.Sprintf("%.40q", id))
		}
	}
	switch len(named) {
	case 0:
		return ""
	case len(ids):
		return " (" + strings.Join(named, ", ") + ")"
	}
	return fmt.Sprintf(" (%s and %d more)", strings.Join(named, ", "), len(ids)-len(named))
}

// describeWaits names the most frequent things in a sample of all waiting flows.
func describeWaits(sample map[string]int, all int) string {
	things := slices.SortedFunc(maps.Keys(sample), func(a, b string) int {
		return cmp.Or(cmp.Compare(sample[b], sample[a]), strings.Compare(a, b))
	})
	var parts []string
	for _, thing := range things[:min(len(things), mostWaits)] {
		parts = append(parts, fmt.Sprintf("%s (%d)", cmp.Or(thing, "the time of its next run"), sample[thing]))
		all -= sample[thing]
	}
	if all > 0 && len(parts) > 0 {
		parts = append(parts, fmt.Sprintf("%d more are not listed", all))
	}
	return strings.Join(parts, "; ")
}
