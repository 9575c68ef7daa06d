package incident

import (
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/stretchr/testify/require"
)

// An Ending is why a gate gives a message up. Its value is the contract's AttemptLimit.
type Ending int

const (
	Declined  Ending = 5 // the first attempt was refused for good, so nothing can be reopened
	Exhausted Ending = 1 // the only attempt had no effect, so an operator can reopen the message
)

// GiveUp lets a gate give up the message with a key after one attempt.
func GiveUp(t testing.TB, db ack.Ledger, key string, why Ending) {
	t.Helper()
	terms := ack.Terms{Effect: ack.ExternalWithoutLookup, Lease: time.Minute, AttemptLimit: int(why)}
	_, err := db.AdmitDelivery(t.Context(), ack.AdmitDelivery{Key: key, Delivery: "d", Owner: "w", Attempt: "a", Fingerprints: []ack.Fingerprint{{Version: 1}}, Terms: terms})
	require.NoError(t, err)
	steps := []ack.Step{{Event: ack.Denied, Value: "no"}}
	if why == Declined { // otherwise the denial of the last attempt ends it
		steps = append(steps, ack.Step{Event: ack.GiveUp, Value: "no"})
	}
	_, err = db.RecordEvidence(t.Context(), ack.RecordEvidence{Key: key, Owner: "w", FencingVersion: 1, Steps: steps})
	require.NoError(t, err)
}
