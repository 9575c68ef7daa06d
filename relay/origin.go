package relay

import "github.com/countersign/countersign"

// An Origin says what has sent an outbox message, and for which tenant. It is stored with the message, and is no part of its
// identity: a message that is sent again keeps its first origin.
type Origin struct {
	// Cause is [countersign.CauseOf] the sender's context: the message, job, delivery, partition or effect that was being handled.
	// It is empty if there was none.
	Cause countersign.Subject

	// Tenant is the name of a namespace: the one that the sender has named, or else that of the job or observer that has sent the
	// message. It is empty if there was none.
	Tenant string

	// IsKnown is false for a message that was stored by a release which kept no origins.
	IsKnown bool
}
