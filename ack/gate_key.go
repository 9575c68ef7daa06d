package ack

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign/ack/internal/keys"
	"github.com/countersign/countersign/internal/deadletter"
)

// The key of a message's record is usually the key that its source gives it. There are two exceptions:
//
//   - The second key. The key is a position in a stream, and another message has had that position: see
//     [Message.secondKey]. The admission answers [OtherPublication].
//   - The former key. The source has got the option Key since the message's record was made: see [Message.formerKey].
//     The admission answers [OtherKey] if only that key has a record, so other messages pay no round trip for this.
//
// If both the message's own key and its former key have a record, its own key wins.

// findSecondKey gives the task the message's second key if that has a record.
func (t *task) findSecondKey() verdict {
	m, err := t.withSecondKey(t.running, t.message)
	if err != nil {
		return t.failAdmission(err)
	}
	if m.Key != t.message.Key {
		t.useKey(m.Key)
	}
	return verdict{next: goOn}
}

// withSecondKey returns the message under its second key if that has a record. The record of the first key can't tell,
// because it may have been pruned.
func (g *Gate) withSecondKey(ctx context.Context, m Message) (Message, error) {
	if !m.keyIsPosition() {
		return m, nil
	}
	second := m.withKey(m.secondKey())
	record, err := g.ledger.GetEvidence(ctx, g.c.key(second))
	if err != nil || record.Key == "" {
		return m, err
	}
	return second, nil
}

// withStoredKey returns a delivery's message under the key of its record, for a request that no task makes.
func (g *Gate) withStoredKey(ctx context.Context, d *delivery) (Message, error) {
	m, err := g.withSecondKey(ctx, d.message)
	if err != nil || d.formerKey() == "" {
		return m, err
	}
	if own, err := g.ledger.GetEvidence(ctx, g.c.key(m)); err != nil || own.Key != "" {
		return m, err
	}
	former, err := g.takeFormerKey(ctx, d)
	return m.withKey(cmp.Or(former, m.Key)), err
}

// takeFormerKey returns the former key of a delivery if its record belongs to this message, and otherwise "". The
// broker's dead letter then gets that key too, so that the message finds its record after a redrive.
func (g *Gate) takeFormerKey(ctx context.Context, d *delivery) (string, error) {
	m := d.message.withKey(d.formerKey())
	m.KeyIsCustom = false
	r, err := g.ledger.GetEvidence(ctx, g.c.key(m))
	if err == nil && m.Key == m.ID && !r.PublishedAt.IsZero() { // the record says that the key is a position
		m.IDIsPosition = true
		if !r.PublishedAt.Equal(m.PublishedAt.Truncate(time.Microsecond)) {
			m.Key = m.secondKey()
			r, err = g.ledger.GetEvidence(ctx, g.c.key(m))
		}
	}
	if err != nil || r.Key == "" {
		return "", err
	}
	if fingerprints, _ := g.fingerprints(ctx, m); !r.mayHaveFingerprint(fingerprints) || !r.isFormerRecordOf(m) {
		return "", nil
	}
	d.hasFormerKey = true
	if d.redrive != nil {
		d.redrive.SetKey(m.Key)
	}
	return m.Key, nil
}

// dropFormerCopy deletes the provisional letter that a handled message has under its former key. A message that has
// only waited for its turn has such a letter, but no record. So nothing would end the letter, and its replay would
// repeat the effect. A first delivery is left out, so that it costs no request.
func (t *task) dropFormerCopy() {
	d := t.delivery
	if d.formerKey() == "" || d.hasFormerKey || d.message.ReceiveCount <= 1 {
		return
	}
	if err := t.dropProvisional(t.stopped, d.message.withKey(d.formerKey())); err != nil {
		t.log.WarnContext(t.ctx, "ack: the provisional letter of a handled message could not be deleted", "error", err)
	}
}

// mayHaveFingerprint reports whether the record has one of a message's fingerprints, or one of a version that only a
// newer worker can compare.
func (r Record) mayHaveFingerprint(fingerprints []Fingerprint) bool {
	hasVersion := slices.ContainsFunc(fingerprints, func(f Fingerprint) bool { return f.Version == r.Fingerprint.Version })
	return !hasVersion || slices.Contains(fingerprints, r.Fingerprint)
}

// isFormerRecordOf reports whether a record with the former key and the fingerprint of m belongs to that message. m is
// as its source would deliver it without the option Key.
//
// The new key may exist to tell two messages apart that share an id and a payload, such as "paid" and "cancelled". So
// the record must be of the same kind, and must not have served another delivery already.
func (r Record) isFormerRecordOf(m Message) bool {
	kind := deadletter.SumOfKind(m.Kind)
	isSameKind := kind != 0 && r.KindSum == kind
	switch {
	case m.kindSum() != 0 && !isSameKind: // also a record without a kind, which a custom key has made
		return false
	case deadletter.KindsDiffer(r.KindSum, kind) && r.Conflicts > 0:
		return false // a dead letter can change its kind, but this one was a conflict
	case r.Delivery == keys.Identity(m.ID): // as on Kafka, which counts anew after a restart
		return true
	case isSameKind && r.Deliveries > r.Attempts && !m.PublishedAt.IsZero() && !m.PublishedAt.After(r.ReceivedAt):
		return true // the record names only its latest delivery, which may have been a duplicate of this one
	case r.State == Acknowledged:
		return isSameKind && m.isReturning()
	case r.State == AcknowledgmentPending: // RabbitMQ confirms nothing, and gives each delivery a new id
		return isSameKind && (m.isReturning() || m.ReceiveCount > 1)
	}
	return isSameKind || m.isReturning() || m.ReceiveCount != 1
}
