package jobprune

import (
	"context"
	"encoding/json"
	"maps"
	"slices"

	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/store/engine/internal/flows"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A flow and its children can be pruned in any order, and the later of the two deletes the child:
//
//   - A child that is pruned while its parent is unfinished or young keeps its rows, so that an erasure of the parent still reaches
//     what the child has caused. The pruning of the parent finds it in the history.
//   - Pruning deletes that history, so the row of a pruned flow counts the children that are still stored. The count is set and lowered
//     under the lock of that row.
//
// A flow that was erased, or that an older release has pruned, can lack the count. It is not deleted until a sweep has searched for its
// children.

var candidateAt = table.With(schema.OccurrenceAt, table.Show(candidateColumns))

// enoughChildren limits how many flows are pruned together.
const enoughChildren = 5_000

// parentOf returns the id of the flow that has started a job.
func parentOf(row schema.OccurrenceRow) (id string, isChild bool) {
	id, _, isChild = jobstep.ParseChildID(row.IdempotencyID)
	return id, isChild && jobstep.IsFlow(row.Trigger)
}

func canHaveChildren(row schema.OccurrenceRow) bool {
	return jobstep.IsFlow(row.Trigger) && row.Epoch > 0
}

// lacksCount reports whether the row of a job does not say how many of its children are stored.
func lacksCount(row schema.OccurrenceRow) bool {
	if !canHaveChildren(row) {
		return false
	}
	known := row.DecodeActs()
	return known.Children == 0 && !known.HasNoChildren
}

// families are some jobs to prune, with the children of those that lack a count. A flow that has ended starts no more children, so they
// are found outside of a transaction.
type families struct {
	jobs           []schema.OccurrenceRow
	children       map[string][]uint64    // the numbers of those that were still stored, by the id of the parent
	prunedChildren []schema.OccurrenceRow // those that may have waited only for their parent
	left           []schema.OccurrenceRow // the flows whose children were not looked for
}

func (p *pruner) findFamilies(ctx context.Context, rows []schema.OccurrenceRow) (families, error) {
	var parents []flows.Member
	for _, row := range rows {
		if lacksCount(row) {
			parents = append(parents, flows.Member{ID: p.idOf(row), Number: row.Number})
		}
	}
	if len(parents) == 0 {
		return families{jobs: rows}, nil
	}
	queue := rows[0].Queue
	family := flows.Family{DB: p.handle.DB, Scope: p.scope, Queue: queue}
	started, err := family.FindChildren(ctx, parents, enoughChildren)
	if err != nil {
		return families{}, err
	}
	found := families{jobs: make([]schema.OccurrenceRow, 0, len(rows)), children: map[string][]uint64{}}
	var numbers []uint64
	for _, row := range rows {
		if lacksCount(row) {
			id := p.idOf(row)
			children, isSearched := started[id]
			if !isSearched {
				found.left = append(found.left, row)
				continue
			}
			found.children[id] = nil
			numbers = append(numbers, children...)
		}
		found.jobs = append(found.jobs, row)
	}
	for some := range slices.Chunk(numbers, table.PageRows) {
		children := findAt(queue, some)
		if err := p.handle.DB.Read(ctx, &children.Read); err != nil {
			return families{}, err
		}
		for child := range children.Each {
			found.addChild(child)
		}
	}
	return found, nil
}

func (f *families) addChild(child schema.OccurrenceRow) {
	parent, _ := parentOf(child)
	stored, isWanted := f.children[parent]
	if !isWanted { // another job has the number now
		return
	}
	f.children[parent] = append(stored, child.Number)
	if child.Phase > schema.Pruned && !lacksCount(child) {
		f.prunedChildren = append(f.prunedChildren, child)
	}
}

func findAt(queue int64, numbers []uint64) *table.Read[schema.OccurrenceRow] {
	read := table.Find(candidateAt)
	for _, number := range numbers {
		read.Add(schema.OccurrenceRowAt(queue, number))
	}
	return read
}

// countChildren finds out how many children of each job are stored.
func (b *pruneBatch) countChildren(ctx context.Context, jobs []*endedJob) error {
	counting := map[string]*endedJob{}
	var numbers []uint64
	for _, j := range jobs {
		children, isSearched := b.children[j.id]
		switch {
		case !lacksCount(j.row):
			j.isCounted = true
			j.storedChildren = j.row.DecodeActs().Children
		case isSearched:
			j.isCounted = true
			counting[j.id] = j
			numbers = append(numbers, children...)
		}
	}
	for some := range slices.Chunk(numbers, table.PageRows) {
		children := findAt(b.queue, some)
		if err := b.tx.Read(ctx, &children.Read); err != nil {
			return err
		}
		for child := range children.Each {
			if parent, _ := parentOf(child); counting[parent] != nil {
				counting[parent].storedChildren++
			}
		}
	}
	return nil
}

// actsWithCount returns the column acts of a job that stays.
func (j *endedJob) actsWithCount() []byte {
	if !canHaveChildren(j.row) || !j.isCounted {
		return j.row.Acts
	}
	known := j.row.DecodeActs()
	known.Children = j.storedChildren
	known.HasNoChildren = j.storedChildren == 0
	text, _ := json.Marshal(known) // texts and times can always be encoded
	return text
}

// lockParents returns the flows whose counts include children that were just deleted. It locks those without a count too, so that
// nobody counts these children before the commit.
func (b *pruneBatch) lockParents(ctx context.Context) ([]*endedJob, error) {
	rows, err := b.lockFinished(ctx, slices.Sorted(maps.Keys(b.lostChildren)))
	if err != nil {
		return nil, err
	}
	lost := b.lostChildren
	b.lostChildren = map[string]int{}
	var counted []schema.OccurrenceRow
	for _, row := range rows {
		if row.DecodeActs().Children > 0 {
			id := b.idOf(row)
			b.lostChildren[id] = lost[id]
			counted = append(counted, row)
		}
	}
	return b.load(ctx, slices.Values(counted), true)
}
