package backlog

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/port/inspect"
)

// mostWaits is how many different things a place names that its flows wait for.
const mostWaits = 10

// describeFlows adds what is different for a place whose jobs are flows.
func (p *Place) describeFlows(detail port.Detail, now time.Time) {
	p.Error = detail.HoldReason
	p.WaitsFor = describeWaits(detail.Waits, p.Later)
	if inspect.IsEndless(p.Next, now) {
		p.Next = time.Time{}
	}
	if p.Held > 0 { // last, because the error is about it
		p.addNote("%s", Counted(p.Held, "flow is held", "flows are held"))
	}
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
