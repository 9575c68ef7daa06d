package ack

import (
	"context"
	"time"

	"github.com/countersign/countersign/internal/port"
)

// A broker can delete a message while it waits for its turn, or after a stop has given it back. Such a message has never failed, so it
// gets its provisional letter here.

// A copier stores provisional letters of messages that have not failed.
type copier interface {
	storeCopy(ctx context.Context, h *heldDelivery) error
	// sweepCopies has the provisional letters of handled messages deleted soon.
	sweepCopies()
}

const (
	copyAfter  = time.Minute // of waiting for a turn; a crash could come at any time
	maxCopying = 8           // a whole line can need copies at once, and must leave the database to the handlers

	reasonCopy = "it has not had its turn"
)

// keepCopy stores the provisional letter of a delivery, unless that is done.
func (r *receiver) keepCopy(h *heldDelivery) {
	if _, isJob := h.Delivery.(*job); isJob || h.hasCopy || h.message.Keeper == KeptByNobody {
		return
	}
	select {
	case r.copying <- struct{}{}:
	case <-r.storing.Done():
		return
	}
	defer func() { <-r.copying }()
	err := r.recorder.storeCopy(r.storing, h)
	h.hasCopy = err == nil
	if err != nil && !port.IsHidden(err) {
		r.options.Logger.WarnContext(r.storing, "ack: the body of a waiting message was not stored", "subject", r.subjectOf(h.message), "error", err)
	}
}

func (c *onceConsumer[Answer, T]) storeCopy(ctx context.Context, h *heldDelivery) error {
	return c.failures.KeepProvisional(ctx, h.handledAs, c.newLetter(h, reasonCopy))
}

func (c *onceConsumer[Answer, T]) sweepCopies() { c.failures.WakeSweep() }

func (g *Gate) storeCopy(ctx context.Context, h *heldDelivery) error {
	if g.c.DeadLetter != nil && h.message.ExpiresAt.IsZero() { // as for a failing message
		return nil
	}
	d, err := g.withStoredKey(ctx, h)
	if err != nil {
		return err
	}
	return g.failures.KeepProvisional(ctx, "", g.newLetter(d, reasonCopy))
}

func (g *Gate) sweepCopies() { g.failures.WakeSweep() }
