package projection

import (
	"context"
	"slices"

	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/internal/port/checkpoints"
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
	reader    checkpoints.Store
	backlogs  []*checkpoints.Backlog // each has something to save
	requested int                    // so many of the first backlogs were part of a read
}

func newPageQueue(reader checkpoints.Store, backlogs []*checkpoints.Backlog) *pageQueue {
	backlogs = slices.DeleteFunc(slices.Clone(backlogs), func(b *checkpoints.Backlog) bool {
		if b.Head.Erased {
			return isForgotten(b.Head, b.Checkpoint, erasedVersionOfTx)
		}
		return b.Checkpoint.Through >= b.Head.Position
	})
	return &pageQueue{reader: reader, backlogs: backlogs}
}

// next returns a page of the first backlogs, with between 1 and maxItems items. Only its last owner can have more
// records than the page has. The queue must not be empty.
func (q *pageQueue) next(ctx context.Context, maxItems int) (txPage, error) {
	if err := q.readAhead(ctx); err != nil {
		return txPage{}, err
	}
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
	return page, nil
}

// add adds an owner with its first records.
func (p *txPage) add(b *checkpoints.Backlog, records int) {
	change := checkpoints.Change{Owner: b.Head.Owner, From: b.Checkpoint.Through, WasErased: b.Head.Erased}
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
	for _, change := range page.changes {
		b := q.backlogs[0]
		b.Checkpoint = change.Checkpoint
		if b.CountRecords() > 0 {
			for len(b.Records) > 0 && b.Records[0].Position <= b.Checkpoint.Through {
				b.Records = b.Records[1:]
			}
			return
		}
		b.Records = nil
		q.backlogs = q.backlogs[1:]
		q.requested = max(q.requested-1, 0)
	}
}

// readAhead makes sure that the first backlog has records if it needs any.
//
// Short histories share a read. A long history is read alone, and so is one that the limit of bytes has cut out of a
// shared read. So the queue never holds more than two reads, and reads no record twice.
func (q *pageQueue) readAhead(ctx context.Context) error {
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
		if err := q.reader.ReadRecords(ctx, shared, recordsPerRead); err != nil {
			return err
		}
	}
	first := q.backlogs[0]
	if first.CountRecords() == 0 || len(first.Records) > 0 {
		return nil
	}
	if err := q.reader.ReadRecords(ctx, q.backlogs[:1], recordsPerRead); err != nil || len(first.Records) > 0 {
		return err
	}
	return missingRecordsError(first.Head, first.Checkpoint.Through)
}
