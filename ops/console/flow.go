package console

import (
	"fmt"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops"
)

// A flowCard is the data of the template "flow".
type flowCard struct {
	ops.FlowProgress
	Record record
	Groups []stepGroup
	Ended  []stepGroup // of ended rounds

	AxisStart  time.Time
	AxisLength time.Duration

	InputValue, StatusValue value
}

// A stepGroup is the steps, the children or the undos of a flow.
type stepGroup struct {
	Title string
	Steps []stepRow
}

type stepRow struct {
	ops.FlowStep
	Badge state
	URL   string   // of its call or its child
	Bar   *stepBar // nil in an ended round

	IsOfEndedRound bool
}

// A stepBar is the place of a step on its flow's time axis.
type stepBar struct {
	X, Width string // percentages
	Took     time.Duration
}

// minBarWidth keeps the shortest step visible. It is a percentage.
const minBarWidth = 0.8

// drawBars puts the steps, children and undos of the current round on one time axis.
func (c *flowCard) drawBars() {
	steps := slices.Concat(c.Steps, c.Children, c.Undos)
	if len(steps) == 0 {
		return
	}
	c.AxisStart = slices.MinFunc(steps, func(a, b ops.FlowStep) int { return a.From.Compare(b.From) }).From
	c.AxisLength = slices.MaxFunc(steps, func(a, b ops.FlowStep) int { return a.To.Compare(b.To) }).To.Sub(c.AxisStart)
	percent := func(d time.Duration) float64 { return 100 * float64(d) / float64(max(c.AxisLength, 1)) }
	for _, group := range c.Groups {
		for n, s := range group.Steps {
			took := s.To.Sub(s.From)
			width := max(percent(took), minBarWidth)
			x := min(percent(s.From.Sub(c.AxisStart)), 100-width)
			group.Steps[n].Bar = &stepBar{X: fmt.Sprintf("%.1f%%", x), Width: fmt.Sprintf("%.1f%%", width), Took: took}
		}
	}
}

// FailedAttempts is empty if there were none.
func (s stepRow) FailedAttempts() string {
	return attemptsInWords(s.Attempts, "failed attempt", s.MoreAttempts)
}

// stepBadges are the states of steps that no record has.
var stepBadges = map[string]state{
	"done": {"Done", good}, "undone": {"Undone", neutral}, "left": {"Left", neutral}, "running": {"Running", busy},
	"timed_out": {"Timed out", neutral},
}

func flowCards(flows []ops.FlowProgress, records map[countersign.Subject]record) []flowCard {
	var cards []flowCard
	for _, f := range flows {
		card := flowCard{FlowProgress: f, Record: records[f.Subject], InputValue: valueOf(f.Input), StatusValue: valueOf(f.Status)}
		card.Groups = slices.Concat(groupOf("Steps", f.Steps), groupOf("Children", f.Children), groupOf("Undos", f.Undos))
		card.drawBars()
		card.Ended = slices.Concat(groupOf("The previous round", f.Previous), groupOf("Children of older rounds", f.OlderChildren))
		for _, group := range card.Ended {
			for n := range group.Steps {
				group.Steps[n].IsOfEndedRound = true
			}
		}
		cards = append(cards, card)
	}
	return cards
}

// groupOf returns one group, or none if there are no steps.
func groupOf(title string, steps []ops.FlowStep) []stepGroup {
	if len(steps) == 0 {
		return nil
	}
	group := stepGroup{Title: title}
	for _, s := range steps {
		badge, isOwn := stepBadges[s.State]
		if !isOwn {
			badge = stateOf(s.State)
		}
		group.Steps = append(group.Steps, stepRow{FlowStep: s, Badge: badge, URL: storyLink(s.Link)})
	}
	return []stepGroup{group}
}
