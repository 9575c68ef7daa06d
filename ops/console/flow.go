package console

import (
	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops"
)

// A flowCard is the data of the template "flow".
type flowCard struct {
	ops.FlowProgress
	Record record
	Groups []stepGroup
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
}

// FailedAttempts is empty if there were none.
func (s stepRow) FailedAttempts() string {
	return attemptsInWords(s.Attempts, "failed attempt", s.MoreAttempts)
}

// stepBadges are the states of steps that no record has.
var stepBadges = map[string]state{
	"done": {"Done", good}, "undone": {"Undone", neutral}, "left": {"Left", neutral}, "running": {"Running", busy},
}

func flowCards(flows []ops.FlowProgress, records map[countersign.Subject]record) []flowCard {
	var cards []flowCard
	for _, f := range flows {
		card := flowCard{FlowProgress: f, Record: records[f.Subject]}
		card.addGroup("Steps", f.Steps)
		card.addGroup("Children", f.Children)
		card.addGroup("Undos", f.Undos)
		cards = append(cards, card)
	}
	return cards
}

func (c *flowCard) addGroup(title string, steps []ops.FlowStep) {
	if len(steps) == 0 {
		return
	}
	group := stepGroup{Title: title}
	for _, s := range steps {
		badge, isOwn := stepBadges[s.State]
		if !isOwn {
			badge = stateOf(s.State)
		}
		group.Steps = append(group.Steps, stepRow{FlowStep: s, Badge: badge, URL: storyLink(s.Link)})
	}
	c.Groups = append(c.Groups, group)
}
