package ack

import "context"

// A broker can delete a message while it waits for its turn, or after a stop has given it back. Such a message has never failed, so it
// gets its provisional letter here.

// A copier stores provisional letters of messages that have not failed.
type copier interface {
	storeCopy(ctx context.Context, h *heldDelivery) error
	// sweepCopies has the provisional letters of handled messages deleted soon.
	sweepCopies()
}

const reasonCopy = "it has not had its turn"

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
