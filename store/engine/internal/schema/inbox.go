package schema

import (
	"math"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/digest"
)

// An InboxRow is a message that an owner has handled. [NewInboxRow] and [InboxRow.Record] convert between the row and the whole record.
//
// The versions that a fingerprint binds have columns of their own. The column of the fingerprint has only the hash of
// the body, as in the rows that have no versions.
type InboxRow struct {
	Owner int64
	durable.InboxRecord
	CommittedAt time.Time

	schemaVersion, codecVersion uint64 // zero unless the fingerprint binds versions
}

// NewInboxRow returns the row of a record.
func NewInboxRow(owner int64, r durable.InboxRecord, committedAt time.Time) InboxRow {
	f := digest.ParseInbox(r.Fingerprint)
	r.Fingerprint = f.Body
	return InboxRow{Owner: owner, InboxRecord: r, CommittedAt: committedAt, schemaVersion: uint64(f.Schema), codecVersion: uint64(f.Codec)}
}

// Record returns the record with the fingerprint that was committed.
func (r InboxRow) Record() durable.InboxRecord {
	record := r.InboxRecord
	if v, isBound := r.Version(); isBound {
		record.Fingerprint = digest.Inbox{Body: r.Fingerprint, HasVersions: true, Schema: v.Schema, Codec: v.Codec}.Bytes()
	}
	return record
}

// Version returns the versions that the fingerprint binds, if it binds any. One that is too large stays invalid.
func (r InboxRow) Version() (_ durable.Version, isBound bool) {
	v := durable.Version{Schema: uint32(min(r.schemaVersion, math.MaxUint32)), Codec: uint32(min(r.codecVersion, math.MaxUint32))}
	return v, v != durable.Version{}
}
