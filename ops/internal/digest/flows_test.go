package digest_test

import (
	"fmt"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops/internal/digest"
	"github.com/countersign/countersign/ops/model"
	"github.com/stretchr/testify/assert"
)

func TestFanOutListsTheChildThatMatters(t *testing.T) {
	for name, c := range map[string]struct {
		others, state string
		hasHeldChild  bool
		listed        int
	}{
		"held among finished ones":  {"done", "held", false, 1},
		"held among failed ones":    {"failed", "held", false, 10},
		"failed among cancelled":    {"cancelled", "failed", false, 1},
		"the last one that runs":    {"done", "running", false, 1},
		"the parent of a held flow": {"awaiting_children", "awaiting_children", true, 1},
	} {
		children := make([]model.FlowStep, 2_000)
		for n := range children {
			children[n] = model.FlowStep{Name: fmt.Sprint(n), State: c.others, Link: countersign.Subject(fmt.Sprint("job/", n))}
		}
		children[500].State = c.state
		page := digest.NewPage(model.Story{
			Items:   []model.Item{{Subject: "job/parent"}, {Subject: "job/grandchild", Cause: "job/500"}},
			Verdict: model.Verdict{Subject: "job/grandchild", NeedsAttention: c.hasHeldChild},
			Flows:   []model.FlowProgress{{Subject: "job/parent", Children: children}},
		}, 0)
		assert.Contains(t, page.Flows[0].Children, children[500], name)
		assert.Len(t, page.Flows[0].Children, c.listed, name)
	}
}

func TestFanOutOfThePreviousRoundIsFolded(t *testing.T) {
	const parent = "job/parent"
	story := model.Story{Items: []model.Item{{Subject: parent}}}
	previous := make([]model.FlowStep, 40)
	for n := range previous {
		child := countersign.Subject(fmt.Sprint("job/", n))
		previous[n] = model.FlowStep{Name: fmt.Sprint(n), State: "done", Link: child}
		story.Entries = append(story.Entries, model.Entry{Subject: parent, What: "child", StepLabel: fmt.Sprint(n, " (round 1)"), Link: child})
	}
	previous[3].State = "failed"
	story.Flows = []model.FlowProgress{{Subject: parent, Round: 2, Previous: previous, Older: 60}}

	page := digest.NewPage(story, 0)
	assert.Contains(t, page.Flows[0].Previous, previous[3])
	assert.Len(t, page.Flows[0].Previous, 11)
	assert.Equal(t, 89, page.Flows[0].Older)
	assert.Equal(t, []digest.Row{{Folded: 40}}, page.Rows, "100 children have started, so the gap counts only entries")

	all := digest.NewPage(story, -1)
	assert.Len(t, all.Flows[0].Previous, 40)
	assert.Len(t, all.Rows, 40)
}

func doneSteps(count int) []model.FlowStep {
	steps := make([]model.FlowStep, count)
	for n := range steps {
		steps[n] = model.FlowStep{Name: fmt.Sprint(n), State: "done"}
	}
	return steps
}

func TestLimitSaysHowManyStepsAreShown(t *testing.T) {
	steps := doneSteps(50)
	story := model.Story{
		Items: []model.Item{{Subject: "job/long"}},
		Flows: []model.FlowProgress{{Subject: "job/long", Steps: steps}},
	}
	for limit, shown := range map[int]int{0: 10, 5: 5, 30: 30, 100: 50, 1_000: 50, -1: 50} {
		assert.Equal(t, steps[len(steps)-shown:], digest.NewPage(story, limit).Flows[0].Steps, "limit %d", limit)
	}
}

func TestShortChildOfAFanOutKeepsTheRowsOfItsJobs(t *testing.T) {
	for cause, rows := range map[countersign.Subject]int{"job/child": 30, "job/parent": 16} {
		story := model.Story{
			Items: []model.Item{{Subject: "job/child", Cause: "job/parent"}, {Subject: "job/parent"}},
			Flows: []model.FlowProgress{{Subject: "job/parent", Children: doneSteps(50)}},
		}
		for n := range 30 {
			job := countersign.Subject(fmt.Sprint("job/", n))
			story.Items = append(story.Items, model.Item{Subject: job, Cause: cause})
			story.Entries = append(story.Entries, model.Entry{Subject: job, What: "recorded"})
		}
		assert.Len(t, digest.NewPage(story, 0).Rows, rows, cause)
	}
}
