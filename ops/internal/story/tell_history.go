package story

import (
	"context"
	"fmt"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/model"
)

// tellHistory tells the latest events of an owner, or its snapshot. Without their payloads they would say nothing that its messages
// don't, so only a story with payloads has them. requesters has the ids of its messages, by their last positions.
func (t *teller) tellHistory(ctx context.Context, owner durable.Head, requesters map[uint64]string) error {
	if !t.payloads || owner.Erased || owner.Position == 0 {
		return nil
	}
	records, err := t.readLatestRecords(ctx, owner)
	if err != nil || len(records) == 0 {
		return err
	}
	first := records[0].Position
	times, err := t.Reader.ReadCommitTimes(ctx, owner.Owner, first-1, len(records))
	if err != nil {
		return err
	}
	what := "event"
	switch {
	case len(times) == 0:
		t.unknown("The owner's events are not shown, because this store does not tell their times.")
	case owner.Mode == durable.Snapshot:
		what = "snapshot"
	case first > 1:
		t.unknown("The owner's events before position %d are not shown.", first)
	}
	var commit uint64
	last := records[len(records)-1].Position
	for _, r := range records {
		// A commit ends at the position of its message. If that record is pruned, it ends where the time changes.
		commit = max(commit, r.Position)
		for commit < last && requesters[commit] == "" && times[commit+1].Equal(times[commit]) {
			commit++
		}
		t.add(model.Entry{
			At: times[r.Position], Subject: record.OwnerSubject(owner.Owner), Stage: stageEvent, What: what, Commit: commit,
			Detail: fmt.Sprintf("position %d, version %d", r.Position, r.Payload.SchemaVersion), Payload: r.Payload.Bytes,
		})
	}
	return nil
}

// readLatestRecords returns one page that ends at the owner's position. It asks the store itself, so that a wrapper can refuse.
func (t *teller) readLatestRecords(ctx context.Context, owner durable.Head) ([]durable.Record, error) {
	if owner.Mode == durable.Snapshot {
		img, err := t.DB.LoadOwner(ctx, durable.LoadOwner{Owner: owner.Owner, Parts: &durable.Parts{State: true}})
		if err != nil || img.Snapshot == nil {
			return nil, err
		}
		return []durable.Record{*img.Snapshot}, nil
	}
	wanted := min(owner.Position, uint64(t.mostSteps), durable.MaxPageLimit)
	for {
		page, err := t.DB.ReadHistory(ctx, durable.ReadHistory{Owner: owner.Owner, After: owner.Position - wanted, Limit: int(wanted)})
		if err != nil || len(page) == 0 || uint64(len(page)) >= wanted {
			return page, err
		}
		wanted = uint64(len(page)) // the page has ended at its limit of bytes, before the latest records
	}
}
