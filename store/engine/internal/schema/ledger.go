package schema

import (
	"encoding/json"
	"fmt"
	"time"

	"github.com/countersign/countersign/ack"
	ackrules "github.com/countersign/countersign/ack/rules"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/digest"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine/internal/table"
)

type (
	// An EvidenceRow has a record as JSON, and the columns by which records are found.
	EvidenceRow struct {
		Key       string
		Listed    string // the state, if it needs somebody's attention
		ExpiresAt time.Time
		Record    string

		// WaitingAt is the latest reservation of an unfinished record that is not Listed.
		WaitingAt time.Time
	}

	// A RefusedRow is a delivery that was not admitted.
	RefusedRow struct {
		ack.RefusedDelivery
		ExpiresAt time.Time
		KindSum   int64 // of the message; 0 if it is not known
	}
)

// The tables of the ledger.
var (
	EvidenceTable = table.New("evidence", func(r *EvidenceRow) []table.Column {
		return []table.Column{
			table.Key("message_key", &r.Key).Max(idBytes),
			table.Optional("listed", &r.Listed).Max(listedBytes),
			table.Optional("expires_at", &r.ExpiresAt),
			table.Required("record", &r.Record),
			table.Optional("waiting_at", &r.WaitingAt),
		}
	},
		table.Index{Name: "evidence_listed", Columns: "listed message_key"},
		table.Index{Name: "evidence_expires", Columns: "expires_at message_key"},
		table.Index{Name: "evidence_waiting", Columns: "waiting_at message_key"})
	RefusedTable = table.New("refused_deliveries", func(r *RefusedRow) []table.Column {
		return []table.Column{
			table.Key("message_key", &r.Key).Max(idBytes),
			table.Key("delivery", &r.Delivery).Max(idBytes),
			table.Required("refusal", (*string)(&r.Refusal)).Max(wordBytes),
			table.Optional("reason", &r.Reason).Max(ack.MaxReasonBytes),
			table.Required("fingerprint_version", &r.Fingerprint.Version),
			table.Required("fingerprint", &r.Fingerprint.Sum),
			table.Required("count", &r.Count),
			table.Required("first_at", &r.FirstAt),
			table.Required("last_at", &r.LastAt),
			table.Optional("expires_at", &r.ExpiresAt),
			table.Optional("kind_sum", &r.KindSum),
		}
	},
		table.Index{Name: "refused_deliveries_expires", Columns: "expires_at message_key delivery"})
)

// NewEvidenceRow encodes a record.
func NewEvidenceRow(r ack.Record) (EvidenceRow, error) {
	text, err := json.Marshal(r)
	row := EvidenceRow{Key: r.Key, ExpiresAt: r.ExpiresAt, Record: string(text), WaitingAt: WaitingAt(r)}
	if r.State.NeedsAttention() {
		row.Listed = string(r.State)
	}
	return row, err
}

// WaitingAt returns the record's entry in the index of waiting deliveries, or zero. A renewal does not change it.
func WaitingAt(r ack.Record) time.Time {
	switch {
	case r.State != ack.Received && r.State != ack.Reserved && r.State != ack.PendingEffect, inspect.IsFailedCall(r):
		return time.Time{}
	case r.ReservedAt.IsZero():
		return r.ReceivedAt
	}
	return r.ReservedAt
}

// Decode returns the record as of now. A damaged one is a [*store.UnusableError].
func (r EvidenceRow) Decode(now time.Time) (ack.Record, error) {
	record := ack.Record{Key: r.Key}
	if err := json.Unmarshal([]byte(r.Record), &record); err != nil {
		return record, &store.UnusableError{Reason: fmt.Sprintf("the evidence about message %.80q is no record: %v", r.Key, err)}
	}
	record.AsOf = now
	return record, nil
}

// Prunable is [ackrules.Prune] for a row. A row that can't be decoded stays, so that Verify reports it.
func (r EvidenceRow) Prunable(now time.Time) (through time.Time, ok bool) {
	record, err := r.Decode(now)
	if err != nil {
		return time.Time{}, false
	}
	return ackrules.Prune(record, now)
}

// LatestRefusalsPrefix begins the names of the properties that have the consumers' latest refusals.
const LatestRefusalsPrefix = "latest_refusals/"

// LatestRefusalRow returns the property of a refusal. A consumer has one property for each reason.
func LatestRefusalRow(r deadletter.LatestRefusal) PropertyRow {
	r.At = r.At.UTC()
	value, _ := json.Marshal(r) // texts and the store's times can always be encoded
	name := LatestRefusalsPrefix + digest.Of("countersign/latest-refusal/v1", r.Consumer, r.Refusal)
	return PropertyRow{Name: name, Value: string(value)}
}

// DecodeLatestRefusal reads the property of a refusal. The refusal is zero unless the property is intact.
func DecodeLatestRefusal(row PropertyRow) (r deadletter.LatestRefusal, isIntact bool) {
	if json.Unmarshal([]byte(row.Value), &r) != nil || r.At.IsZero() || LatestRefusalRow(r).Name != row.Name {
		return deadletter.LatestRefusal{}, false
	}
	return r, true
}
