package durable

import (
	"context"
	"fmt"
)

// foldPage is the greatest number of records of a page. A page is limited in bytes, too.
const foldPage = 500

// fold applies events to the cached state until it is at the image's position. It takes
// the records of the image first and then reads further pages. They fit together,
// because a history is append-only: its records up to the image's position are the same
// in every read.
//
// If there is an error, it returns the state with the events that were applied before.
func (h *untypedHost) fold(ctx context.Context, known *cachedState, img Image) (*cachedState, error) {
	if img.Mode == Snapshot {
		return h.foldSnapshot(known, img)
	}
	for page := img.History; ; {
		if err := h.foldRecords(known, img, page); err != nil || known.position == img.Position {
			return known, err
		}
		left := min(img.Position-known.position, foldPage)
		var err error
		page, err = h.store.ReadHistory(ctx, ReadHistory{Owner: img.Owner, After: known.position, Limit: int(left)})
		if err != nil {
			return known, err
		}
		if len(page) == 0 {
			return known, img.corrupt(HistoryNotContiguous, "no record after %d, the owner is at position %d", known.position, img.Position)
		}
	}
}

// foldRecords applies the records of a page. It checks all positions and versions before
// it decodes the first record.
func (h *untypedHost) foldRecords(known *cachedState, img Image, page []Record) error {
	if uint64(len(page)) > img.Position-known.position {
		return img.corrupt(HistoryNotContiguous, "%d records after %d, the owner is at position %d", len(page), known.position, img.Position)
	}
	for i, r := range page {
		if expected := known.position + 1 + uint64(i); r.Position != expected {
			return img.corrupt(HistoryNotContiguous, "a record at position %d instead of %d", r.Position, expected)
		}
		if err := h.decoders.checkVersion(img.Owner, "event", r); err != nil {
			return err
		}
	}
	for _, r := range page {
		event, err := h.decoders.decode(img.Owner, r)
		if err != nil {
			return err
		}
		h.machine.apply(known.state, event)
		known.position = r.Position
		known.last, known.size = r, known.size+len(r.Payload.Bytes)
	}
	return nil
}

// foldSnapshot returns the state of the image's snapshot.
func (h *untypedHost) foldSnapshot(known *cachedState, img Image) (*cachedState, error) {
	if img.Position == 0 {
		return known, nil
	}
	if img.Snapshot == nil {
		return known, img.corrupt(SnapshotPosition, "no snapshot, the owner is at position %d", img.Position)
	}
	if img.Snapshot.Position != img.Position {
		return known, img.corrupt(SnapshotPosition, "the snapshot stands at %d, the owner at %d", img.Snapshot.Position, img.Position)
	}
	if err := h.decoders.checkVersion(img.Owner, "snapshot", *img.Snapshot); err != nil {
		return known, err
	}
	snapshot, err := h.decoders.decode(img.Owner, *img.Snapshot)
	if err != nil {
		return known, err
	}
	state := h.machine.initial()
	h.machine.apply(state, snapshot)
	return &cachedState{auth: known.auth, position: img.Position, state: state}, nil
}

// decode returns a pointer to the event of a record, whose versions must be supported. With an error, it points to what was decoded.
func (d decoders) decode(owner string, r Record) (any, error) {
	event, err := d[r.Payload.Version()](r.Payload.Bytes)
	if err != nil {
		return event, &DecodeError{Owner: owner, Position: r.Position, Err: err}
	}
	return event, nil
}

// checkVersion returns an [*UnsupportedVersionError] if the machine does not support
// the record's versions.
func (d decoders) checkVersion(owner, what string, r Record) error {
	if d[r.Payload.Version()] != nil {
		return nil
	}
	return &UnsupportedVersionError{
		Owner:    owner,
		What:     fmt.Sprintf("%s at position %d", what, r.Position),
		Version:  r.Payload.Version(),
		Position: r.Position,
	}
}
