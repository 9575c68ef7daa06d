package console

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/internal/digest"
)

// A flowCard is the data of the template "flow".
type flowCard struct {
	digest.Flow
	Record record
	AllURL string // of the page with all steps
	Groups []stepGroup
	Ended  []stepGroup // of ended rounds

	AxisStart   time.Time
	AxisLength  time.Duration
	IsShortened bool // the axis is not to scale

	InputValue, StatusValue value
}

// A stepGroup is the steps, the children or the undos of a flow.
type stepGroup struct {
	Title  string
	Steps  []stepRow
	Counts []countSegment // of a fan-out
	Hidden int
	AllURL string
}

// A countSegment is the part of a fan-out's bar for the children in one state.
type countSegment struct {
	Badge    state
	Count    int
	X, Width string // percentages
}

type stepRow struct {
	ops.FlowStep
	Badge state
	URL   string   // of its call or its child
	Bar   *stepBar // nil in an ended round

	// These are the outcome of a child.
	Result value
	Error  string

	IsOfEndedRound bool
}

// A stepBar is the place of a step on its flow's time axis.
type stepBar struct {
	X, Width string // percentages
	Took     time.Duration
	Breaks   []string // the percentages at which the bar is shortened
}

// minBarWidth keeps the shortest step visible. It is a percentage.
const minBarWidth = 0.8

// drawBars puts the steps, children and undos of the current round on one time axis.
func (c *flowCard) drawBars() {
	steps := slices.Concat(c.Steps, c.Children, c.Undos)
	if len(steps) == 0 {
		return
	}
	axis := newTimeAxis(steps)
	c.AxisStart = axis.times[0]
	c.AxisLength = axis.duration()
	c.IsShortened = len(axis.shortened) > 0
	for _, group := range c.Groups {
		for n, s := range group.Steps {
			group.Steps[n].Bar = drawBar(s.FlowStep, axis)
		}
	}
}

// maxBreaks bounds the size of a page on which many bars cross many shortened waits.
const maxBreaks = 3

func drawBar(s ops.FlowStep, axis timeAxis) *stepBar {
	from := axis.percentAt(s.From)
	to := axis.percentAt(s.To)
	width := max(to-from, minBarWidth)
	bar := &stepBar{X: svgPercent(min(from, 100-width)), Width: svgPercent(width), Took: s.To.Sub(s.From)}
	for _, offset := range axis.shortened {
		if x := axis.percentOf(offset); from < x && x < to && len(bar.Breaks) < maxBreaks {
			bar.Breaks = append(bar.Breaks, svgPercent(x))
		}
	}
	return bar
}

// drawCounts divides one bar among the states of a fan-out. One child among thousands is still visible.
func drawCounts(counts []digest.StateCount) (segments []countSegment) {
	total := 0
	for _, c := range counts {
		total += c.Count
	}
	widthOfChild := (100 - minBarWidth*float64(len(counts))) / float64(max(total, 1))
	x := 0.0
	for _, c := range counts {
		width := minBarWidth + widthOfChild*float64(c.Count)
		segments = append(segments, countSegment{Badge: stepBadge(c.State), Count: c.Count, X: svgPercent(x), Width: svgPercent(width)})
		x += width
	}
	return segments
}

func svgPercent(percent float64) string { return fmt.Sprintf("%.1f%%", percent) }

// FailedAttempts is empty if there were none.
func (s stepRow) FailedAttempts() string {
	return attemptsInWords(s.Attempts, "failed attempt", s.MoreAttempts)
}

// stepBadges are the states of steps that no record has.
var stepBadges = map[string]state{
	"done": {"Done", good}, "undone": {"Undone", neutral}, "left": {"Left", neutral}, "running": {"Running", busy},
	"timed_out": {"Timed out", neutral},
}

func stepBadge(name string) state { return cmp.Or(stepBadges[name], stateOf(name)) }

func (r *request) flowCard(f digest.Flow, flow record, problems *digest.Problems) flowCard {
	card := flowCard{Flow: f, Record: flow, AllURL: r.moreLink(flow.URL), InputValue: valueOf(f.Input), StatusValue: valueOf(f.Status)}
	groupOf := func(title string, steps []ops.FlowStep, hidden int) stepGroup {
		group := stepGroup{Title: title, Hidden: hidden, AllURL: card.AllURL}
		for _, s := range steps {
			result, errorText := f.OutcomeOf(s, problems)
			group.Steps = append(group.Steps, stepRow{
				FlowStep: s, Badge: stepBadge(s.State), URL: storyLink(s.Link), IsOfEndedRound: s.Round < f.Round,
				Result: valueOf(result), Error: shortError(errorText),
			})
		}
		return group
	}
	children := groupOf("Children", f.Children, f.Hidden.Children)
	children.Counts = drawCounts(f.ChildCounts)
	card.Groups = nonEmptyGroups(groupOf("Steps", f.Steps, f.Hidden.Steps), children, groupOf("Undos", f.Undos, f.Hidden.Undos))
	card.Ended = nonEmptyGroups(groupOf("The previous round", f.Previous, 0), groupOf("Children of older rounds", f.OlderChildren, 0))
	card.drawBars()
	return card
}

func nonEmptyGroups(groups ...stepGroup) []stepGroup {
	return slices.DeleteFunc(groups, func(g stepGroup) bool { return len(g.Steps)+g.Hidden == 0 })
}

const (
	// maxWaitRatio is how many times longer than its work a flow can wait before the axis shortens the waits.
	maxWaitRatio = 3

	// longWait is more than the usual wait for a worker. An axis without a longer wait stays linear.
	longWait = time.Second
)

// A timeAxis places the bars of a flow. It is linear, except that it shortens long waits. Otherwise a step that is held
// for an hour would squeeze the steps that took seconds into dots.
type timeAxis struct {
	times     []time.Time     // at which a bar begins or ends, in order
	offsets   []time.Duration // of those times on the axis
	shortened []time.Duration // the offset of the middle of each shortened wait
}

// newTimeAxis needs at least one step.
func newTimeAxis(steps []ops.FlowStep) timeAxis {
	a := timeAxis{offsets: []time.Duration{0}}
	for _, s := range steps {
		a.times = append(a.times, s.From, s.To)
	}
	slices.SortFunc(a.times, time.Time.Compare)
	a.times = slices.CompactFunc(a.times, time.Time.Equal)
	waits := a.findWaits(steps)
	maxWait := a.maxWait(waits)
	for n, wait := range waits {
		length := a.times[n+1].Sub(a.times[n])
		if wait > maxWait {
			length = maxWait
			a.shortened = append(a.shortened, a.offsets[n]+length/2)
		}
		a.offsets = append(a.offsets, a.offsets[n]+length)
	}
	return a
}

// findWaits returns the length of each interval between two times of the axis, or 0 if a step has worked in it.
func (a timeAxis) findWaits(steps []ops.FlowStep) []time.Duration {
	changes := make([]int, len(a.times)) // of the number of steps at work
	for _, s := range steps {
		if isWork(s) {
			changes[a.indexOf(s.From)]++
			changes[a.indexOf(s.To)]--
		}
	}
	waits := make([]time.Duration, len(a.times)-1)
	working := 0
	for n := range waits {
		working += changes[n]
		if working == 0 {
			waits[n] = a.times[n+1].Sub(a.times[n])
		}
	}
	return waits
}

// isWork reports whether a step has spent its time working, as far as the store knows.
func isWork(s ops.FlowStep) bool {
	runsCode := slices.Contains([]string{"step", "tx", "call", "child"}, s.Kind)
	return runsCode && s.Attempts == 0 && slices.Contains([]string{"done", "undone", "running"}, s.State)
}

// maxWait returns the room that a wait gets at most. The long waits together get no more room than the work.
func (a timeAxis) maxWait(waits []time.Duration) time.Duration {
	work := a.duration()
	longWaits := 0
	for _, wait := range waits {
		work -= wait
		if wait > longWait {
			longWaits++
		}
	}
	switch {
	case longWaits == 0, len(waits) == 1, a.duration()-work <= maxWaitRatio*work:
		return a.duration()
	case work == 0:
		return longWait
	}
	return work / time.Duration(longWaits)
}

// duration returns the real time from the beginning of the axis to its end.
func (a timeAxis) duration() time.Duration { return a.times[len(a.times)-1].Sub(a.times[0]) }

func (a timeAxis) indexOf(t time.Time) int {
	n, _ := slices.BinarySearchFunc(a.times, t, time.Time.Compare)
	return n
}

// percentAt returns the place of a time at which a bar begins or ends.
func (a timeAxis) percentAt(t time.Time) float64 { return a.percentOf(a.offsets[a.indexOf(t)]) }

func (a timeAxis) percentOf(offset time.Duration) float64 {
	return 100 * float64(offset) / float64(max(a.offsets[len(a.offsets)-1], 1))
}
