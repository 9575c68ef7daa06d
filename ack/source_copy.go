package ack

import "context"

// reasonCopy is that of the provisional letter of a message that waits, and has never failed.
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
