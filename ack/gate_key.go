package ack

import "context"

// findKey gives the task the key of the message's record, if that differs from the key of its source.
func (t *task) findKey() verdict {
	m, err := t.withStoredKey(t.running, t.message)
	if err != nil {
		return t.failAdmission(err)
	}
	if m.Key != t.message.Key {
		t.useKey(m.Key)
	}
	return verdict{next: goOn}
}

// withStoredKey returns the message under its second key if that has a record. The record of the first key can't tell,
// because it may have been pruned.
func (g *Gate) withStoredKey(ctx context.Context, m Message) (Message, error) {
	if !m.keyIsPosition() {
		return m, nil
	}
	second := m
	second.Key = m.secondKey()
	record, err := g.ledger.GetEvidence(ctx, g.c.key(second))
	if err != nil || record.Key == "" {
		return m, err
	}
	return second, nil
}
