package events

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/checkpoints"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

const (
	moveColumns = "owner_key owner_id mode position moved number listed closed"

	// sampledMoves is how many owners are looked at for the age of a projection: of those behind its cursor, and of those that have no
	// number yet.
	sampledMoves = 100
)

var (
	movesAfter      = table.NewQuery(schema.OwnerTable, "", "number", table.Show(moveColumns))
	unlistedMoves   = table.NewQuery(schema.OwnerTable, "moved", "", table.Show(moveColumns))
	checkpointHeads = table.NewQuery(schema.CheckpointTable, "projection owner_id", "", table.Show("projection owner_id through"))
	pagedHeads      = table.With(schema.PagedOf, table.Show("projection owner_id observer_key through"))
	recordTimes     = table.NewQuery(schema.HistoryTable, "owner_key position", "", table.Show("owner_key position committed_at"))
	snapshotTimes   = table.NewQuery(schema.SnapshotTable, "owner_key", "", table.Show("owner_key committed_at"))
	closingTimes    = table.NewQuery(schema.ClosingTable, "owner_key", "", table.Show("owner_key closed_at erased_at"))
)

// A pendingMove is an owner that an observer of the feed has not followed to its end.
type pendingMove struct {
	backlog *observerBacklog
	owner   schema.OwnerRow
	through uint64 // the position up to which it has followed
}

// findOldestMoves notes since when observers of the feed have had something to do. An owner's age is that of its first record that
// the observer has not seen. So an owner that keeps moving does not stay young.
func findOldestMoves(ctx context.Context, db driver.Reader, backlogs []*observerBacklog, now time.Time) error {
	if len(backlogs) == 0 {
		return nil
	}
	moves, err := readPendingMoves(ctx, db, backlogs)
	if err != nil {
		return err
	}
	if err := applyCheckpoints(ctx, db, moves); err != nil {
		return err
	}
	times, err := readMoveTimes(ctx, db, moves)
	if err != nil {
		return err
	}
	for _, m := range moves {
		since := times[m.next()]
		if since.IsZero() {
			continue
		}
		// A snapshot has replaced the earlier ones, whose times are lost. They were later than the last runner.
		isReplaced := m.isSnapshot() && m.owner.Position > m.through+1
		if stopped := m.backlog.stoppedAt(now); isReplaced && stopped.Before(since) {
			since = stopped
		}
		m.backlog.noteWaiting(m.backlog.notBeforeCreation(since, now), countersign.NewSubject(countersign.OwnerSubject, m.owner.ID))
	}
	return nil
}

func readPendingMoves(ctx context.Context, db driver.Reader, backlogs []*observerBacklog) ([]*pendingMove, error) {
	listed := table.Find(movesAfter)
	unlisted := table.Find(unlistedMoves, schema.OwnerRow{Moved: 1})
	listed.Limit = sampledMoves
	unlisted.Limit = sampledMoves
	cursors := map[uint64]bool{}
	for _, b := range backlogs {
		if cursor := b.row.Cursor(); !cursors[cursor] {
			cursors[cursor] = true
			listed.Add(beforeNumber(cursor))
		}
	}
	if err := db.Read(ctx, &listed.Read, &unlisted.Read); err != nil {
		return nil, err
	}
	byNumber := listed.Rows()
	slices.SortFunc(byNumber, func(a, b schema.OwnerRow) int { return cmp.Compare(a.Number, b.Number) })
	byNumber = slices.CompactFunc(byNumber, func(a, b schema.OwnerRow) bool { return a.Key == b.Key })
	withoutNumber := unlisted.Rows()
	var moves []*pendingMove
	for _, b := range backlogs {
		cursor := int64(b.row.Cursor()) //nolint:gosec // it is a number of the feed
		first, _ := slices.BinarySearchFunc(byNumber, cursor+1, func(o schema.OwnerRow, n int64) int { return cmp.Compare(o.Number, n) })
		isSetAside := map[string]bool{} // these have an age of their own, or wait for an operator
		for _, p := range b.partitions {
			isSetAside[p.Source] = true
		}
		for _, owner := range slices.Concat(byNumber[first:min(first+sampledMoves, len(byNumber))], withoutNumber) {
			if isSetAside[owner.ID] {
				continue
			}
			m := &pendingMove{backlog: b, owner: owner}
			switch {
			case owner.Number <= cursor:
				m.through = owner.Listed
			case !checkpoints.IsProjection(b.row.State.Key): // it has no checkpoints, and sees only the owner's latest position
				m.through = max(owner.Listed, 1) - 1
			}
			moves = append(moves, m)
		}
	}
	return moves, nil
}

// applyCheckpoints sets how far projections have followed the owners.
func applyCheckpoints(ctx context.Context, db driver.Reader, moves []*pendingMove) error {
	type checkpointKey struct{ projection, owner string }
	byKey := map[checkpointKey][]*pendingMove{}
	whole := table.Find(checkpointHeads)
	paged := table.Find(pagedHeads)
	for _, m := range moves {
		observer := m.backlog.row.State.Key
		if !checkpoints.IsProjection(observer) {
			continue
		}
		key := checkpointKey{strings.TrimPrefix(observer.Name, projection.Key("").Name), m.owner.ID}
		if byKey[key] == nil {
			whole.Add(schema.CheckpointRow{Projection: key.projection, Owner: key.owner})
			paged.Add(schema.PagedRow{Projection: key.projection, Owner: key.owner})
		}
		byKey[key] = append(byKey[key], m)
	}
	if err := db.Read(ctx, &whole.Read, &paged.Read); err != nil {
		return err
	}
	for row := range whole.Each {
		for _, m := range byKey[checkpointKey{row.Projection, row.Owner}] {
			m.through = max(m.through, row.Through)
		}
	}
	for row := range paged.Each {
		for _, m := range byKey[checkpointKey{row.Projection, row.Owner}] {
			if !row.IsOrphan(m.owner, m.backlog.row) {
				m.through = max(m.through, row.Through)
			}
		}
	}
	return nil
}

// A moveKey names the record that says when an owner has moved. The zero value names none.
type moveKey struct {
	owner     int64
	position  uint64 // in the history; 0 for the snapshot
	isClosing bool
}

func (m *pendingMove) isSnapshot() bool {
	return m.owner.Mode == int64(slices.Index(schema.Modes, durable.Snapshot))
}

// next returns the first record that the observer has not seen. Without one, only its cursor is behind.
func (m *pendingMove) next() moveKey {
	hasRecords := m.through < m.owner.Position && m.owner.Closed != schema.OwnerErased
	switch {
	case hasRecords && m.isSnapshot():
		return moveKey{owner: m.owner.Key}
	case hasRecords:
		return moveKey{owner: m.owner.Key, position: m.through + 1}
	case m.owner.Closed != 0:
		return moveKey{owner: m.owner.Key, isClosing: true}
	}
	return moveKey{}
}

func readMoveTimes(ctx context.Context, db driver.Reader, moves []*pendingMove) (map[moveKey]time.Time, error) {
	times := map[moveKey]time.Time{{}: {}}
	records := table.Find(recordTimes)
	snapshots := table.Find(snapshotTimes)
	closings := table.Find(closingTimes)
	for _, m := range moves {
		key := m.next()
		if _, isAsked := times[key]; isAsked {
			continue
		}
		times[key] = time.Time{}
		switch {
		case key.isClosing:
			closings.Add(schema.ClosingRow{Owner: key.owner})
		case key.position == 0:
			snapshots.Add(schema.RecordRow{Owner: key.owner})
		default:
			records.Add(schema.RecordRow{Owner: key.owner, Record: durable.Record{Position: key.position}})
		}
	}
	if err := db.Read(ctx, &records.Read, &snapshots.Read, &closings.Read); err != nil {
		return nil, err
	}
	for row := range records.Each {
		times[moveKey{owner: row.Owner, position: row.Position}] = row.CommittedAt
	}
	for row := range snapshots.Each {
		times[moveKey{owner: row.Owner}] = row.CommittedAt
	}
	for row := range closings.Each {
		times[moveKey{owner: row.Owner, isClosing: true}] = cmp.Or(row.ErasedAt, row.At)
	}
	return times, nil
}
