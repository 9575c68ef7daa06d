package erasure

import (
	"slices"

	"github.com/countersign/countersign/ops/internal/record"
)

// A name that has the id only as a part can be somebody else's: "acme" is a part of "acme-north". An erasure can't be taken back, so
// such a record is only erased if the caller confirms the plan. The same goes for the records that only it leads to.

// markCertain marks the records that are the person's by more than a part of a name.
func (p *planner) markCertain() {
	for _, n := range p.order {
		if n.match == wholeMatch || n.isFresh || n.isCaller || n.isChosen {
			n.markCertain()
		}
	}
}

// markCertain marks a record, and what it includes or has caused. A cause is not enough to end a job whose name may be a neighbour's.
func (n *node) markCertain() {
	if n.isCertain {
		return
	}
	n.isCertain = true
	for _, below := range n.children {
		switch {
		case n.includes(below) || below.match != partMatch:
			below.markCertain()
		case below.job == nil || record.HasEnded(below.job.Occurrence): // what it has caused can be a neighbour's
			below.isCertain = true
		}
	}
}

func (n *node) needsConfirmation() bool { return n.needsErasure() && !n.isCertain }

// countParts counts the names that have the id as a part, and are the only reason to erase something.
func (p *planner) countParts() (count int) {
	for _, n := range p.order {
		if n.match == partMatch && n.leadsToErasure(map[*node]bool{}) {
			count++
		}
	}
	return count
}

// leadsToErasure reports whether a record, or one below it, needs a confirmation.
func (n *node) leadsToErasure(visited map[*node]bool) bool {
	if visited[n] {
		return false
	}
	visited[n] = true
	return n.needsConfirmation() || slices.ContainsFunc(n.children, func(below *node) bool { return below.leadsToErasure(visited) })
}
