package jobprune

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"time"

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
// The transaction that deletes a child also notes in the parent's row until when the child ran. An erasure of the parent needs that to
// list what the child may have caused. A child with a generated id can be deleted while its parent runs. Then only the parent's history
// shows the loss, so pruning and erasure note it in the row before they take that history.
//
// A flow that was erased, or that an older release has pruned, can lack the count. It is not deleted until a sweep has searched for its
// children.

var candidateAt = table.With(schema.OccurrenceAt, table.Show(candidateColumns))

// NoteFamily is the update that stores the result of [ActsWithFamily].
var NoteFamily = table.Setting(&schema.OccurrenceTable.Table, "acts")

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
	children       map[string]flows.Children // those that were still stored, by the id of the parent
	prunedChildren []schema.OccurrenceRow    // those that may have waited only for their parent
	left           []schema.OccurrenceRow    // the flows whose children were not looked for
}

func (p *pruner) findFamilies(ctx context.Context, rows []schema.OccurrenceRow) (families, error) {
	var parents []flows.Member
	for _, row := range rows {
		if lacksCount(row) {
			parents = append(parents, flows.Member{ID: p.idOf(row), Number: row.Number})
		}
	}
	queue := rows[0].Queue
	family := flows.Family{DB: p.handle.DB, Scope: p.scope, Queue: queue}
	started, err := family.FindChildren(ctx, parents, enoughChildren)
	if err != nil {
		return families{}, err
	}
	found := families{jobs: make([]schema.OccurrenceRow, 0, len(rows)), children: map[string]flows.Children{}}
	var numbers []uint64
	for _, row := range rows {
		if lacksCount(row) {
			id := p.idOf(row)
			children, isSearched := started[id]
			if !isSearched {
				found.left = append(found.left, row)
				continue
			}
			found.children[id] = flows.Children{}
			numbers = append(numbers, children.Numbers...)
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
	for id, stored := range found.children {
		stored.HasLostOther = started[id].HasLostOther || len(stored.Numbers) < len(started[id].Numbers)
		found.children[id] = stored
	}
	return found, nil
}

func (f *families) addChild(child schema.OccurrenceRow) {
	parent, _ := parentOf(child)
	stored, isWanted := f.children[parent]
	if !isWanted { // another job has the number now
		return
	}
	stored.Numbers = append(stored.Numbers, child.Number)
	f.children[parent] = stored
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
			numbers = append(numbers, children.Numbers...)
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

// lostChildren are the children of one flow that a transaction has deleted.
type lostChildren struct {
	count int
	until int64 // they and their descendants have recorded nothing later; in µs
}

// stoppingTime is how long a handler is taken to go on after its job was cancelled.
const stoppingTime = time.Minute

func (l lostChildren) with(child *endedJob) lostChildren {
	end := child.row.EndedAt
	if child.row.Phase == schema.Cancelled || child.row.Phase == schema.Cancelled+schema.Pruned {
		end = end.Add(stoppingTime)
	}
	return lostChildren{count: l.count + 1, until: max(l.until, end.UnixMicro(), child.familyUntil, child.row.DecodeActs().FamilyUntil)}
}

// ActsWithFamily returns the column acts of a flow that has lost children which ran until a time, or none if that is 0. It stores no
// time before the flow's own end, so that most flows are written only for their first child.
func ActsWithFamily(flow schema.OccurrenceRow, until int64) (acts []byte, isChanged bool) {
	if until == 0 {
		return flow.Acts, false
	}
	known := flow.DecodeActs()
	if until <= known.FamilyUntil {
		return flow.Acts, false
	}
	known.FamilyUntil = max(until, flow.EndedAt.UnixMicro())
	acts, _ = json.Marshal(known) // texts and times can always be encoded
	return acts, true
}

// lockParents returns the flows whose counts include children that were just deleted. It locks those without a count too, so that
// nobody counts these children before the commit, and notes their loss.
func (b *pruneBatch) lockParents(ctx context.Context) ([]*endedJob, error) {
	rows, err := b.lockFinished(ctx, slices.Sorted(maps.Keys(b.lostChildren)))
	if err != nil {
		return nil, err
	}
	lost := b.lostChildren
	b.lostChildren = map[string]lostChildren{}
	var counted []schema.OccurrenceRow
	noted := table.Update(schema.OccurrenceTable, NoteFamily)
	for _, row := range rows {
		id := b.idOf(row)
		if row.DecodeActs().Children > 0 {
			b.lostChildren[id] = lost[id]
			counted = append(counted, row)
		} else if acts, isChanged := ActsWithFamily(row, lost[id].until); isChanged {
			row.Acts = acts
			noted.Add(row)
		}
	}
	if noted.Rows.Len() > 0 {
		if err := b.tx.Write(ctx, noted.Write); err != nil {
			return nil, err
		}
	}
	return b.load(ctx, counted)
}
