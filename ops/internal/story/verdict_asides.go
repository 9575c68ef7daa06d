package story

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/internal/wording"
	"github.com/countersign/countersign/ops/model"
)

// An aside is a job that has ended without success, and that a verdict only mentions, such as one failed document of a
// pipeline. A story has room for few of them, so a verdict calls their number the total only if nothing was left out.

// isAside reports whether a job has ended without success in a way that is normal for an order that succeeds.
func (j judge) isAside(i model.Item) bool {
	f := j.factsOf(i.Subject)
	isUnsuccessful := i.State == record.StateFailed || i.State == record.StateEnded || i.State == string(occurrence.Cancelled)
	why := j.CancellationOf(i.Subject)
	return isUnsuccessful && i.Unread == 0 && !f.isErased && (why.IsReplaced || why.IsCalledOff || f.isAwaited)
}

// mention returns the sentences about the asides of work that is done. asides are the findings of those among the
// items.
func (j judge) mention(asides []finding) string {
	worst := slices.MaxFunc(asides, func(a, b finding) int { return cmp.Compare(a.urgency, b.urgency) })
	count, isTotal := j.countAsides(asides)
	switch {
	case count <= 1:
		return " " + worst.Text
	case isTotal:
		return fmt.Sprintf(" %s In all, %d of its jobs have not completed.", worst.Text, count)
	}
	return fmt.Sprintf(" %s At least %d of its jobs have not completed.", worst.Text, count)
}

// mentionSoFar is [judge.mention] for work that goes on. The sentence names no job, because the reader could take that
// job's failure for the failure of the whole.
func (j judge) mentionSoFar(asides []finding) string {
	count, isTotal := j.countAsides(asides)
	if isTotal {
		return fmt.Sprintf(" So far, %s ended without success.", wording.Plural(count, "related job"))
	}
	return fmt.Sprintf(" So far, at least %s ended without success.", wording.Plural(count, "related job"))
}

// countAsides counts the asides among the items, and among the children for which the story has no room.
func (j judge) countAsides(asides []finding) (count int, isTotal bool) {
	isTotal = !j.isCut
	for _, aside := range asides {
		if aside.urgency == notKnown { // the job was pruned, and can have succeeded
			isTotal = false
		} else {
			count++
		}
	}
	for _, i := range j.items {
		parent := j.factsOf(i.Subject)
		isTotal = isTotal && !parent.hasGoneChildren
		for _, child := range parent.omittedChildren {
			_, isItem := j.find(child.Subject) // the story can have reached the child in another way
			if !isItem && child.State != record.StateEnded && j.isAside(child) {
				count++
			}
		}
	}
	return count, isTotal
}
