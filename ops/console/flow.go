package console

import (
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops"
)

// A flowCard is the data of the template "flow".
type flowCard struct {
	ops.FlowProgress
	Record record
	Groups []stepGroup
	Ended  []stepGroup // of ended rounds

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
	URL   string // of its call or its child

	IsOfEndedRound bool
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
