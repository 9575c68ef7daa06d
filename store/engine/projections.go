package engine

import (
	"context"
	"encoding/binary"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store/driver"
)

type (
	checkpointRow struct {
		Projection string
		Owner      string // its id
		Through    uint64
		Version    uint64
		Entries    []byte
		SavedAt    time.Time
	}
	latestRow struct {
		Owner int64
		durable.LatestValue
		CommittedAt time.Time
	}
)

var (
	checkpointTable = newTable("checkpoints", func(r *checkpointRow) []tableColumn {
		return []tableColumn{
			keyColumn("projection", &r.Projection),
			keyColumn("owner_id", &r.Owner),
			requiredColumn("through", &r.Through),
			requiredColumn("version", &r.Version),
			requiredColumn("entries", &r.Entries),
			requiredColumn("saved_at", &r.SavedAt),
		}
	})
	latestTable = newTable("latest_values", func(r *latestRow) []tableColumn {
		return []tableColumn{
			keyColumn("owner_key", &r.Owner),
			keyColumn("name", &r.Name),
			requiredColumn("position", &r.Position),
			requiredColumn("schema_version", &r.Payload.SchemaVersion),
			requiredColumn("codec_version", &r.Payload.CodecVersion),
			requiredColumn("bytes", &r.Payload.Bytes),
			requiredColumn("committed_at", &r.CommittedAt),
		}
	})

	checkpointOf   = checkpointTable.query("projection owner_id", "")
	lockCheckpoint = checkpointOf.locked().show("projection owner_id through")
	latestOf       = latestTable.query("owner_key", "").confirmed()
)

// Projections implements [projection.Store]. A nil *Projections behaves like a closed store.
type Projections struct {
	db     driver.Driver
	owners *Owners
}

// newProjections returns the projections of a handle.
func newProjections(h *handle, owners *Owners) *Projections {
	return &Projections{db: h.DB, owners: owners}
}

var _ projection.Store = (*Projections)(nil)

func (p *Projections) check(ctx context.Context, err error) error {
	return checkCall(ctx, p == nil, err)
}

// ReadProgress implements [projection.Store].
func (p *Projections) ReadProgress(ctx context.Context, req projection.ReadProgress) (projection.Progress, error) {
	if err := p.check(ctx, req.Check()); err != nil {
		return projection.Progress{}, err
	}
	owner := ownerByID.find(ownerRow{ID: req.Owner})
	saved := checkpointOf.find(checkpointRow{Projection: req.Projection, Owner: req.Owner})
	if err := p.db.Read(ctx, &owner.Read, &saved.Read); err != nil {
		return projection.Progress{}, err
	}
	if owner.Found.Len() == 0 {
		return projection.Progress{}, &durable.UnknownOwnerError{Owner: req.Owner}
	}
	head, err := owner.row(0).head()
	progress := projection.Progress{Head: head}
	for row := range saved.each {
		progress.Checkpoint = proof.Checkpoint{Through: row.Through, ProjectionVersion: row.Version, Entries: decodeEntries(row.Entries)}
	}
	return progress, err
}

// SaveCheckpoint implements [projection.Store].
func (p *Projections) SaveCheckpoint(ctx context.Context, req projection.SaveCheckpoint) error {
	if err := p.check(ctx, req.Check()); err != nil {
		return err
	}
	return p.change(ctx, req.Projection, func(ctx context.Context, tx driver.Tx) error {
		row := checkpointRow{Projection: req.Projection, Owner: req.Owner, Through: req.Checkpoint.Through, Version: req.Checkpoint.ProjectionVersion, Entries: encodeEntries(req.Checkpoint.Entries)}
		saved := lockCheckpoint.find(row)
		// The observer is not locked, or the checkpoints of all owners would wait for each other.
		observer := observerByName.find(observerRow{State: eventlog.ObserverState{Key: projection.Key(req.Projection)}})
		if err := tx.Read(ctx, &saved.Read, &observer.Read); err != nil {
			return err
		}
		if err := checkProjectionFence(req, observer); err != nil {
			return err
		}
		current, write := uint64(0), checkpointTable.insert
		for known := range saved.each {
			current, write = known.Through, checkpointTable.put
		}
		if current != req.From {
			return &projection.CheckpointConflictError{Projection: req.Projection, Owner: req.Owner, From: req.From, Current: current}
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		row.SavedAt = now
		return tx.Write(ctx, write(row).Write)
	})
}

// checkProjectionFence refuses the checkpoint of a runner whose claim is no longer the current one.
func checkProjectionFence(req projection.SaveCheckpoint, observer *reading[observerRow]) error {
	if req.Fence == 0 {
		return nil
	}
	if observer.Found.Len() == 0 {
		return &eventlog.UnknownObserverError{Observer: projection.Key(req.Projection)}
	}
	if state := observer.row(0).State; state.Fence != req.Fence {
		return &eventlog.StaleObserverError{Observer: state.Key, Fence: req.Fence, Current: state.Fence}
	}
	return nil
}

// errSkipInProjection refuses a skip. An event of the feed stands for all new records of an owner, so
// a skip would only hide that the owner is stuck, until its next commit.
var errSkipInProjection = &countersign.MalformedError{Field: "skip", Reason: "is not possible in a projection: let its function ignore the record that fails, and retry"}

// reserveProjection keeps a drop apart from the first claim of a projection, when there is no row to lock.
func reserveProjection(ctx context.Context, tx driver.Tx, key eventlog.ObserverKey) error {
	return tx.Reserve(ctx, key.Name)
}

// DropProjection implements [projection.Store].
func (p *Projections) DropProjection(ctx context.Context, name string) error {
	if err := p.check(ctx, countersign.CheckIdentity("projection", name)); err != nil {
		return err
	}
	return p.change(ctx, name, func(ctx context.Context, tx driver.Tx) error {
		key := projection.Key(name)
		if err := reserveProjection(ctx, tx, key); err != nil {
			return err
		}
		observer, err := readObserver(ctx, tx, lockObserver, key)
		if err != nil {
			return err
		}
		if observer != nil && observer.State.Holder != "" && observer.State.Now.Before(observer.State.LeaseUntil) {
			return &eventlog.ObserverHeldError{Observer: key, Holder: observer.State.Holder, Until: observer.State.LeaseUntil}
		}
		_, err = tx.DeleteAll(ctx, &checkpointTable.Table, name)
		if err != nil || observer == nil {
			return err
		}
		for _, t := range []*driver.Table{&partitionTable.Table, &skipTable.Table, &observerTable.Table} {
			if _, err := tx.DeleteAll(ctx, t, observer.Key); err != nil {
				return err
			}
		}
		return nil
	})
}

// ReadLatest implements [projection.Store].
func (p *Projections) ReadLatest(ctx context.Context, req projection.ReadLatest) ([]durable.LatestValue, error) {
	if err := p.check(ctx, req.Check()); err != nil {
		return nil, err
	}
	var latest *reading[latestRow]
	if _, err := p.owners.view(ctx, req.Owner, func(key int64) []*driver.Read {
		latest = latestOf.find(latestRow{Owner: key})
		return []*driver.Read{&latest.Read}
	}); err != nil {
		return nil, err
	}
	var all []durable.LatestValue
	for row := range latest.each {
		if row.LatestValue.Owner = req.Owner; row.Position > req.After {
			all = append(all, row.LatestValue)
		}
	}
	return all, nil
}

func (p *Projections) change(ctx context.Context, name string, body func(ctx context.Context, tx driver.Tx) error) error {
	return change(ctx, p.db, body, func(err error) error { return &projection.UnknownOutcomeError{Projection: name, Err: err} })
}

// encodeEntries writes each text with its length. JSON would change texts that are not UTF-8.
func encodeEntries(all []proof.Entry) []byte {
	b := []byte{}
	for _, e := range all {
		for _, text := range []string{e.EntityID, e.Value} {
			b = append(binary.AppendUvarint(b, uint64(len(text))), text...)
		}
	}
	return b
}

func decodeEntries(b []byte) []proof.Entry {
	all := []proof.Entry{}
	next := func() string {
		length, n := binary.Uvarint(b)
		if n <= 0 || length > uint64(len(b)-n) { // damaged: the projection will differ from its history
			b = nil
			return ""
		}
		text := string(b[n:][:length])
		b = b[n:][length:]
		return text
	}
	for len(b) > 0 {
		all = append(all, proof.Entry{EntityID: next(), Value: next()})
	}
	return all
}
