package ack

import (
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/valid"
)

// ListEvidence is the request of [Ledger.ListEvidence].
type ListEvidence struct {
	State State  // EffectIndeterminate, EffectConfirmed or TerminalFailure; empty is every record
	Limit int    // 0 is DefaultPageLimit; at most MaxPageLimit
	After string // Next of the page before, or a key

	// Overdue, instead of a State, lists the unfinished records that are in none of those states, and whose ExpiresAt has passed:
	// their messages have stopped coming. The oldest is first, After can't be a key, and a page before the last can be empty.
	Overdue bool

	// Waiting, instead of a State or Overdue, lists all unfinished records that are in none of those states. The one with the oldest
	// reservation is first, After can't be a key, and a page before the last can be empty. After an upgrade, a record can be missing
	// until a gate has reconciled it.
	//
	// A wrapper that limits the listing to one gate must answer Waiting with an error. A gate
	// trusts an empty page, and would then find none of its open calls.
	Waiting bool
}

// Check returns a [*countersign.MalformedError] or a [*countersign.LimitError] if the request is malformed.
func (r ListEvidence) Check() error {
	if r.Overdue && r.State != "" {
		return &countersign.MalformedError{Field: "state", Reason: "is set together with Overdue"}
	}
	if r.Waiting && (r.Overdue || r.State != "") {
		return &countersign.MalformedError{Field: "waiting", Reason: "is set together with Overdue or State"}
	}
	if r.State != "" && !r.State.NeedsAttention() {
		return &countersign.MalformedError{Field: "state", Reason: "has no list"}
	}
	return checkPage(r.Limit, r.After)
}

func checkPage(limit int, after string) error {
	switch {
	case limit < 0:
		return &countersign.MalformedError{Field: "limit", Reason: "is negative"}
	case limit > MaxPageLimit:
		return &countersign.LimitError{Field: "page", Unit: "items", Limit: MaxPageLimit, Actual: int64(limit)}
	}
	const longestCursor = 2*countersign.MaxIdentityBytes + 8 // a key, a delivery, and what tells them apart
	return valid.Text("after", after, longestCursor)
}

// A Page of records.
type Page struct {
	Records []Record
	Next    string // where the next page begins; empty if there is none
}

// ListRefusedDeliveries is the request of [Operations.ListRefusedDeliveries].
type ListRefusedDeliveries struct {
	Key   string // of one message; empty is all
	Limit int    // 0 is DefaultPageLimit; at most MaxPageLimit
	After string // Next of the page before

	// OmitBefore lets the ledger leave out the deliveries whose LastAt is earlier, unless their key has a dead letter
	// that may be replayed. A page before the last can then be short or empty. A ledger can also ignore this field.
	OmitBefore time.Time
}

// Check returns a [*countersign.MalformedError] or a [*countersign.LimitError] if the request is malformed.
func (r ListRefusedDeliveries) Check() error {
	if err := valid.Text("key", r.Key, countersign.MaxIdentityBytes); err != nil {
		return err
	}
	return checkPage(r.Limit, r.After)
}

// A RefusedPage is a page of deliveries that were not admitted.
type RefusedPage struct {
	Deliveries []RefusedDelivery
	Next       string // where the next page begins; empty if there is none
}

// A RefusedDelivery is the evidence about a delivery that was not admitted.
type RefusedDelivery struct {
	Key         string
	Delivery    string
	Refusal     Refusal
	Reason      string      // if it was malformed
	Fingerprint Fingerprint // of a gate, zero if it was malformed or exhausted. [Once] stores the SHA-256 of the payload, as version 1
	Count       int         // how often it came
	FirstAt     time.Time
	LastAt      time.Time

	// HandledAt is when its message was handled after all, because it came again or was replayed. It is zero otherwise.
	HandledAt time.Time `json:",omitzero"`
}
