package projection

import (
	"context"
	"slices"

	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/internal/checkpoints"
	"github.com/countersign/countersign/internal/runner"
)

// recordsPerRead is how many records are read ahead for the next pages.
const recordsPerRead = 2 * runner.MaxPageItems

// A txPage is the work of one transaction of [NewTxPages].
type txPage struct {
	news    []News // without snapshot owners, which would look erased
	changes []checkpoints.Change
	items   int // records, and owners without records
}

// cloneNews returns news that the user's function can change, although a backend can run a transaction again.
func (p txPage) cloneNews() []News {
	news := slices.Clone(p.news)
	for i := range news {
		news[i].Records = slices.Clone(news[i].Records)
		for k := range news[i].Records {
			payload := &news[i].Records[k].Payload
			payload.Bytes = slices.Clone(payload.Bytes)
		}
	}
	return news
}

// A pageQueue cuts backlogs into pages, in their order, and reads their records ahead.
type pageQueue struct {
	unread   checkpoints.ReadBacklogs // has all owners, until their backlogs were read
	outcomes map[string]outcome       // of the owners that were read

	backlogs  []*checkpoints.Backlog // each has something to save
	requested int                    // so many of the first backlogs were part of a read of records
	inPage    int                    // so many of the first backlogs are in the page that was cut last
}

func newPageQueue(read checkpoints.ReadBacklogs) *pageQueue {
	return &pageQueue{unread: read, outcomes: make(map[string]outcome, len(read.Owners))}
}

func (q *pageQueue) isEmpty() bool { return len(q.unread.Owners) == 0 && len(q.backlogs) == 0 }

// cutPage returns a page of the first backlogs, with at most maxItems items. Only its last owner can have more records
// than the page has. After [pageQueue.readAhead], the page is empty only if the queue is.
func (q *pageQueue) cutPage(maxItems int) txPage {
	var page txPage
	size := 0
	for _, b := range q.backlogs {
		count := 0
		for _, r := range b.Records[:min(len(b.Records), maxItems-page.items)] {
			size += len(r.Payload.Bytes)
			if size > runner.MaxPageBytes && page.items+count > 0 {
				break
			}
			count++
		}
		if count > 0 || b.CountRecords() == 0 {
			page.add(b, count)
		}
		if uint64(count) < b.CountRecords() || page.items == maxItems {
			break
		}
	}
	q.inPage = len(page.changes)
	return page
}

// add adds an owner with its first records.
func (p *txPage) add(b *checkpoints.Backlog, records int) {
	change := b.ChangeTo(proof.Checkpoint{})
	switch {
	case b.Head.Erased:
		change.Checkpoint = erasedCheckpoint(b.Head, erasedVersionOfTx)
		p.news = append(p.news, News{Owner: b.Head.Owner})
	case records == 0:
		change.Checkpoint = proof.Checkpoint{Through: b.Head.Position}
	default:
		change.Checkpoint = proof.Checkpoint{Through: b.Records[records-1].Position}
		p.news = append(p.news, News{Owner: b.Head.Owner, Records: b.Records[:records]})
	}
	p.changes = append(p.changes, change)
	p.items += max(records, 1)
}

// advance removes a page that has committed.
func (q *pageQueue) advance(page txPage) {
	q.inPage = 0
	for _, change := range page.changes {
		b := q.backlogs[0]
		b.Checkpoint = change.Checkpoint
		b.IsNew = false
		if b.CountRecords() > 0 {
			for len(b.Records) > 0 && b.Records[0].Position <= b.Checkpoint.Through {
				b.Records = b.Records[1:]
			}
			return
		}
		q.removeFirst(applied)
	}
}

// doubtNewOwners has the save look for all checkpoints, if the page that was cut last is cut again because its
// transaction is repeated: see [checkpoints.Change].IsNew.
func (q *pageQueue) doubtNewOwners() {
	for _, b := range q.backlogs[:q.inPage] {
		b.IsNew = false
	}
}

// giveUpPage leaves the owners of a failed page to deliveries. If the failure came before a page was cut, the store is
// at fault or the first owner can't be read. Then it gives up only that owner, or all if no backlog was read.
func (q *pageQueue) giveUpPage() {
	for range min(max(q.inPage, 1), len(q.backlogs)) {
		q.removeFirst(needsDelivery)
	}
	q.inPage = 0
	q.unread.Owners = nil
}

func (q *pageQueue) removeFirst(result outcome) {
	q.outcomes[q.backlogs[0].Head.Owner] = result
	q.backlogs[0] = nil // frees its records
	q.backlogs = q.backlogs[1:]
	q.requested = max(q.requested-1, 0)
}

// readBacklogs reads the unread owners, and queues those that have something to save.
func (q *pageQueue) readBacklogs(ctx context.Context, reader checkpoints.Store) error {
	if len(q.unread.Owners) == 0 {
		return nil
	}
	backlogs, err := reader.ReadBacklogs(ctx, q.unread)
	if err != nil {
		return err
	}
	q.unread.Owners = nil
	for _, b := range backlogs {
		if hasReached(b.Checkpoint, b.Head, erasedVersionOfTx) {
			q.outcomes[b.Head.Owner] = applied
			continue
		}
		q.outcomes[b.Head.Owner] = postponed
		q.backlogs = append(q.backlogs, b)
	}
	return nil
}

// readAhead makes sure that the first backlog has records if it needs any.
//
// Short histories share a read. A long history is read alone, and so is one that the limit of bytes has cut out of a
// shared read. So the queue never holds more than two reads, and reads no record twice.
func (q *pageQueue) readAhead(ctx context.Context, reader checkpoints.Store) error {
	if err := q.readBacklogs(ctx, reader); err != nil || q.isEmpty() {
		return err
	}
	if q.requested == 0 {
		var shared []*checkpoints.Backlog
		var total uint64
		for _, b := range q.backlogs {
			total += b.CountRecords()
			if total > recordsPerRead || len(b.Records) > 0 {
				break
			}
			if b.CountRecords() > 0 {
				shared = append(shared, b)
			}
			q.requested++
		}
		if err := reader.ReadRecords(ctx, shared, recordsPerRead); err != nil {
			return err
		}
	}
	first := q.backlogs[0]
	if first.CountRecords() == 0 || len(first.Records) > 0 {
		return nil
	}
	if err := reader.ReadRecords(ctx, q.backlogs[:1], recordsPerRead); err != nil || len(first.Records) > 0 {
		return err
	}
	return missingRecordsError(first.Head, first.Checkpoint.Through)
}
