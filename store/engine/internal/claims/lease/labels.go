package lease

import (
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A claim reads the labels of its picks in the round trip that locks them. If it has locked them before (prefetch.go), that would be an
// extra one. So such a claim first asks, after its windows and in their round trip, whether the queues have any labels.

// findAnyLabel returns that read. It has no look-ups if the claim can't prefetch.
func (c *claim) findAnyLabel() *table.Read[schema.LabelRow] {
	anyLabel := table.Find(schema.LabelsOfQueue)
	anyLabel.Limit = 1
	for i, t := range c.triggers {
		if c.mayPrefetch() && (i == 0 || t.Queue != c.triggers[i-1].Queue) {
			anyLabel.Add(schema.LabelRow{LabelledKey: schema.QueueOfLabels(t.Scope)})
		}
	}
	return anyLabel
}

func (c *claim) noteAnyLabel(anyLabel *table.Read[schema.LabelRow]) {
	c.hasNoLabels = c.mayPrefetch() && anyLabel.Found.Len() == 0
}

// addLabel adds the look-up for the label of a pick. The read that has found no labels covers only the jobs that were locked before it.
func (c *claim) addLabel(labels *table.Read[schema.LabelRow], t *claimTrigger, number uint64, isLocked bool) {
	if !c.hasNoLabels || !isLocked {
		labels.Add(schema.LabelRow{LabelledKey: schema.JobLabelKey(t.Scope, number)})
	}
}
