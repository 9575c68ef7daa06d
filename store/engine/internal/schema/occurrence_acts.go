package schema

import (
	"bytes"
	"encoding/json"
	"strconv"
	"time"

	"github.com/countersign/countersign/internal/failurelog"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/occurrence"
)

// An OccurrenceActs has what operators have done with an occurrence, and other fields that few jobs have at a time. It is stored as JSON.
//
// A new field needs no migration, unlike a column of its own.
type OccurrenceActs struct {
	Retried, Cancelled occurrence.Act `json:",omitzero"`
	KeyErased          bool           `json:",omitzero"` // it was erased while it held an order key

	// ClaimedAt is Unix time in µs, and is stored only while the job is leased. An older release leaves it behind in a completed job.
	ClaimedAt       int64 `json:",omitzero"`
	EarlierAttempts int   `json:",omitzero"` // see [occurrence.Occurrence]

	HasPlaces bool `json:",omitzero"` // see [queuerules.Item]
	IsVoided  bool `json:",omitzero"`

	Uncounted int       `json:",omitzero"` // see [occurrence.Occurrence].UncountedAttempts
	HeldSince time.Time `json:",omitzero"` // an older release leaves it behind too
	WaitsFor  string    `json:",omitzero"`

	// These are stored only in some phases: see [Phase.KeepsFailures].
	FailingSince time.Time      `json:",omitzero"`
	Failures     failurelog.Log `json:",omitzero"`

	FirstRecordedAt time.Time    `json:",omitzero"` // see [queuerules.Item]
	Wait            jobwait.Wait `json:",omitzero"` // see [queuerules.Item].WaitReason
	IsRequeued      bool         `json:",omitzero"` // see [queuerules.Item]
	IsStopped       bool         `json:",omitzero"` // see [queuerules.Item]; only while the job is quarantined

	// A pruned flow can't be deleted before its children. Without either of these fields, it is not known how many are still stored.
	Children      int  `json:",omitzero"`
	HasNoChildren bool `json:",omitzero"`
}

// claimPrefix begins the JSON of a job that has nothing but ClaimedAt. Each claim writes such a text, and each completion reads it, so
// both do without reflection.
const claimPrefix = `{"ClaimedAt":`

// encode returns nil for the zero value.
func (a OccurrenceActs) encode() []byte {
	switch a {
	case OccurrenceActs{}:
		return nil
	case OccurrenceActs{ClaimedAt: a.ClaimedAt}:
		text := append(make([]byte, 0, 32), claimPrefix...)
		text = strconv.AppendInt(text, a.ClaimedAt, 10)
		return append(text, '}')
	}
	return failurelog.Marshal(a)
}

// DecodeActs returns what the column acts has.
func (r *OccurrenceRow) DecodeActs() OccurrenceActs {
	if len(r.Acts) == 0 {
		return OccurrenceActs{}
	}
	if claimedAt, isAlone := decodeClaim(r.Acts); isAlone {
		return OccurrenceActs{ClaimedAt: claimedAt}
	}
	var known OccurrenceActs
	_ = json.Unmarshal(r.Acts, &known) // it is as some release has written it
	return known
}

// HasSameActs reports whether the column acts means the same in both rows. The texts can differ, because older releases
// also write empty fields.
func (r *OccurrenceRow) HasSameActs(other *OccurrenceRow) bool {
	return bytes.Equal(r.Acts, other.Acts) || bytes.Equal(r.DecodeActs().encode(), other.DecodeActs().encode())
}

// decodeClaim reads JSON that has nothing but ClaimedAt.
func decodeClaim(text []byte) (claimedAt int64, isAlone bool) {
	rest, hasPrefix := bytes.CutPrefix(text, []byte(claimPrefix))
	digits, isClosed := bytes.CutSuffix(rest, []byte("}"))
	if !hasPrefix || !isClosed {
		return 0, false
	}
	claimedAt, err := strconv.ParseInt(string(digits), 10, 64)
	return claimedAt, err == nil
}
