package outbox

import (
	"context"
	"crypto/rand"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/internal/telemetry"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/ownerrows"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// sendRepeats is how often a commit is repeated whose outcome is unknown.
const sendRepeats = 5

// SendMessages implements [relay.Sender].
func (r *Relays) SendMessages(ctx context.Context, req relay.SendMessages) error {
	if err := r.check(ctx, req.Check()); err != nil {
		return err
	}
	if len(req.Messages) == 0 {
		return nil
	}
	s := newSending(req.Messages, telemetry.Trace(ctx, r.telemetry))
	s.partition = r.partition
	_, err := repeat.WhileUnknown(ctx, sendRepeats, func() (struct{}, error) {
		err := r.change(ctx, "send", s.execute)
		s.isRepeated = true
		return struct{}{}, err
	})
	if err == nil {
		r.changed(ownerrows.EffectsNotice)
	}
	return err
}

// A sending is a transaction that stores messages as the effects of reserved owners.
type sending struct {
	owners     []string              // sorted, so that all transactions lock them in one order
	messages   map[string][]outgoing // by owner, in the caller's order
	trace      string
	partition  txn.Partitioner
	isRepeated bool // an earlier transaction may have committed
}

type outgoing struct {
	durable.Effect
	isNew bool // its id was made for this call
}

func newSending(messages []relay.Message, trace string) *sending {
	s := &sending{messages: map[string][]outgoing{}, trace: trace}
	stamp := time.Now().UnixMicro()
	for i, m := range messages {
		payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: m.Payload}.Clone()
		e := outgoing{Effect: durable.Effect{ID: m.ID, Kind: m.Kind, Payload: payload}}
		if m.ID == "" {
			// The time only keeps lists in a useful order. The random part is what no restored database repeats.
			e.ID = fmt.Sprintf("%014x%03x-%s", stamp, i, rand.Text()[:16])
			e.isNew = true
		}
		owner := reserved.OwnerOfKey(m.Key)
		if m.Key == "" {
			owner = reserved.OwnerOfMessage(e.ID)
		}
		s.messages[owner] = append(s.messages[owner], e)
	}
	s.owners = slices.Sorted(maps.Keys(s.messages))
	return s
}

// execute is the body of the transaction. If another one creates one of its owners meanwhile, the driver repeats it.
func (s *sending) execute(ctx context.Context, tx driver.Tx) error {
	owners, err := s.lockOwners(ctx, tx)
	if err != nil {
		return err
	}
	stored, err := s.readStored(ctx, tx, owners)
	if err != nil {
		return err
	}
	now, err := tx.Now(ctx)
	if err != nil {
		return err
	}
	created := table.Insert(schema.OwnerTable)
	advanced := table.Update(schema.OwnerTable, ownerrows.AdvanceOwner)
	snapshots := table.Put(schema.SnapshotTable)
	outbox := table.Insert(schema.OutboxTable)
	marks := table.Put(schema.MarkTable)
	for _, id := range s.owners {
		owner, exists := owners[id]
		if !exists {
			owner = schema.NewReservedOwner(s.partition.NewKey(now, id), id)
		}
		added, err := decideSend(owner, s.messages[id], stored, now)
		if err != nil {
			return err
		}
		if len(added) == 0 {
			continue
		}
		for _, row := range added {
			row.Trace = s.trace
			outbox.Add(row)
		}
		marks.Add(ownerrows.MarkOf(added[0]))
		owner.Position += uint64(len(added))
		if exists {
			advanced.Add(owner)
		} else {
			created.Add(owner)
		}
		snapshots.Add(emptySnapshot(owner, now))
	}
	if outbox.Rows.Len() == 0 {
		return nil
	}
	tx.Notify(ownerrows.EffectsNotice)
	return tx.Write(ctx, created.Write, advanced.Write, snapshots.Write, outbox.Write, marks.Write)
}

// lockOwners returns the owners that exist, by id.
func (s *sending) lockOwners(ctx context.Context, tx driver.Tx) (map[string]schema.OwnerRow, error) {
	locked := table.Find(schema.LockOwner)
	for _, id := range s.owners {
		locked.Add(schema.OwnerRow{ID: id})
	}
	if err := tx.Read(ctx, &locked.Read); err != nil {
		return nil, err
	}
	owners := make(map[string]schema.OwnerRow, locked.Found.Len())
	for row := range locked.Each {
		owners[row.ID] = row
	}
	return owners, nil
}

// readStored returns the messages that were sent before. It reads nothing if all are new.
func (s *sending) readStored(ctx context.Context, tx driver.Tx, owners map[string]schema.OwnerRow) (map[schema.EffectKey]durable.Effect, error) {
	read := table.Find(schema.EffectByID)
	for _, id := range s.owners {
		owner, exists := owners[id]
		for _, m := range s.messages[id] {
			if exists && (s.isRepeated || !m.isNew) {
				read.Add(schema.EffectRow{Owner: owner.Key, Effect: durable.Effect{ID: m.ID}})
			}
		}
	}
	stored := map[schema.EffectKey]durable.Effect{}
	if read.LookUps.Len() == 0 {
		return stored, nil
	}
	if err := tx.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	for row := range read.Each {
		stored[schema.EffectKey{Owner: row.Owner, ID: row.ID}] = row.Effect
	}
	return stored, nil
}

// decideSend returns the rows of an owner's messages that are not stored yet, and adds them to stored. Each has a position of
// its own, so that their ids have no say in their order.
func decideSend(owner schema.OwnerRow, messages []outgoing, stored map[schema.EffectKey]durable.Effect, now time.Time) ([]schema.EffectRow, error) {
	// Only release 1c69713 can have created or closed such an owner.
	if owner.Closed != 0 {
		return nil, &durable.ClosedError{Owner: owner.ID}
	}
	if !owner.IsReserved() {
		return nil, &durable.IdentityConflictError{Kind: durable.OwnerIdentity, Owner: owner.ID, ID: owner.ID}
	}
	var added []schema.EffectRow
	for _, m := range messages {
		key := schema.EffectKey{Owner: owner.Key, ID: m.ID}
		first, isKnown := stored[key]
		switch {
		case !isKnown:
			m.AcceptedAt = owner.Position + uint64(len(added)) + 1
			stored[key] = m.Effect
			added = append(added, schema.NewEffectRow(owner.Key, m.Effect, "", now))
		case first.Kind != m.Kind || !first.Payload.Equal(m.Payload):
			return nil, &durable.IdentityConflictError{Kind: durable.EffectIdentity, Owner: owner.ID, ID: m.ID}
		}
	}
	return added, nil
}

// emptySnapshot lets a reserved owner pass for an ordinary one in every release.
func emptySnapshot(owner schema.OwnerRow, now time.Time) schema.RecordRow {
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte{}}
	return schema.RecordRow{Owner: owner.Key, Record: durable.Record{Position: owner.Position, Payload: payload}, CommittedAt: now}
}
