package ack

import (
	"slices"

	"github.com/countersign/countersign/internal/deadletter"
)

// A sender can give two kinds of messages one id and one payload, such as "paid" and "cancelled" of an order. But a
// retry queue can also change the subject of a single message, and with it the kind. Nobody but the operator can tell
// these cases apart, so the second message is a conflict: it neither runs nor vanishes.

const reasonOtherKind = "its key belongs to a message of another kind with the same payload: " +
	"unless it repeats that message, send it under a new key"

// kindSum returns the hash of the message's kind, or 0 if the kind says nothing about its identity. A user who chooses
// the key has said what a repetition is. A dead letter returns under any subject. A position names a single message.
func (m Message) kindSum() int64 {
	isReturning := m.WasDeadLetter || m.Headers.Values("x-death") != nil || m.Headers.Values("Countersign-Reason") != nil
	if m.KeyIsCustom || isReturning || m.keyIsPosition() {
		return 0
	}
	return deadletter.SumOfKind(m.Kind)
}

// reasonOfRefusal returns the reason of a delivery that a gate has not admitted. It begins with the refusal's word.
func reasonOfRefusal(req AdmitDelivery, admitted Admitted) string {
	switch {
	case req.Malformed != "":
		return req.Malformed
	case admitted.Refused == Conflict && slices.Contains(req.Fingerprints, admitted.Record.Fingerprint):
		return string(Conflict) + ": " + reasonOtherKind
	}
	return string(admitted.Refused)
}
