package eventlog

import (
	"context"
	"time"

	"github.com/countersign/countersign/internal/feedheads"
)

// A feedPager is the store of a projection's observer, if that projection works in pages. A projection has a checkpoint
// for each owner, so its pages don't move the cursor: they only spare the observer the deliveries of their owners.
type feedPager interface {
	// ApplyPages tries to apply the first moves, with at most so many concurrent calls of the user's function. It
	// returns the number of moves that it has covered, and those among them that still need a delivery, in their order.
	// It applies no owner for which isFree is false. It can cover none while it works through a long history.
	ApplyPages(
		ctx context.Context, moves []Recorded, heads feedheads.Heads, isFree func(owner string) bool, concurrency int,
	) (covered int, undelivered []Recorded)
}

// applyFeedPages offers newly read events to a [feedPager], and returns the events that the caller must deliver.
// Between two offers, it delivers what the pager has left, retries partitions and saves the cursor.
//
// Invariants:
//
//   - A page has no owner that is set aside or being delivered, so it lifts no quarantine and races with no delivery.
//   - A page takes only the free places. With a Concurrency of 1, nothing runs alongside it.
//   - h.read moves only past covered events, so the others are read again after an error.
//   - Nothing is pending when it returns without an error.
func (h *hold) applyFeedPages(events []Recorded, heads feedheads.Heads) ([]Recorded, error) {
	pager, hasPages := h.store.(feedPager)
	if !hasPages || len(events) == 0 {
		return events, nil
	}
	isFree := func(owner string) bool { return h.aside[owner] == nil && h.busy[owner] == nil }
	for {
		if err := h.awaitPlaceForPage(); err != nil {
			return nil, err
		}
		places := h.o.Concurrency - (len(h.running) - h.beside)
		covered, undelivered := pager.ApplyPages(h.ctx, events, heads, isFree, places)
		h.started += covered
		events = events[covered:]
		if len(events) == 0 {
			h.started -= len(undelivered) // the caller counts them
			return undelivered, nil
		}
		h.pending = h.divide(undelivered)
		h.read = events[0].Number
		if time.Since(h.saved) > checkInterval || len(h.changed) > 0 {
			if err := h.save(false); err != nil {
				return nil, err
			}
		}
		if err := h.retryDue(); err != nil {
			return nil, err
		}
	}
}

// awaitPlaceForPage starts the pending events, and waits until a place is free and the lease is known to last.
func (h *hold) awaitPlaceForPage() error {
	h.watch()
	for {
		if err := h.deliver(); err != nil {
			return err
		}
		if len(h.ended) == 0 && h.makePlace() && len(h.pending) == 0 {
			return h.lease.Ready(h.ctx)
		}
		if err := h.await(); err != nil {
			return err
		}
	}
}
