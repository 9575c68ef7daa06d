package verify

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/transitions"
	"github.com/countersign/countersign/store/engine/internal/ledger"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

var evidenceStates = reachableStates()

func reachableStates() (all []ack.State) {
	for _, t := range transitions.All() {
		if t.To != "" && !slices.Contains(all, t.To) {
			all = append(all, t.To)
		}
	}
	return all
}

// evidence verifies the record of a message.
func (v *verifier) evidence(row schema.EvidenceRow) {
	v.looked()
	what := fmt.Sprintf("evidence about message %q", row.Key)
	r, err := row.Decode(time.Time{})
	if err != nil {
		v.wrong(0, "evidence_record", what, "%v", err)
		return
	}
	if !slices.Contains(evidenceStates, r.State) {
		v.wrong(0, "evidence_state", what, "its state %q is unknown", r.State)
	}
	if r.Key != row.Key {
		v.wrong(0, "evidence_record", what, "it is that of message %q", r.Key)
	}
	if again, err := schema.NewEvidenceRow(r); err != nil || again.Listed != row.Listed || again.ExpiresAt.UnixMicro() != row.ExpiresAt.UnixMicro() {
		v.wrong(0, "evidence_index", what, "it can't be found as one in state %s that expires at %v", r.State, r.ExpiresAt)
	}
	if missing := transitions.MissingField(r); missing != "" {
		v.wrong(0, "evidence_missing", what, "its state is %s, without %s", r.State, missing)
	}
}

func (v *verifier) refusedDelivery(r schema.RefusedRow) {
	v.looked()
	if r.Count < 1 || r.Refusal == "" {
		v.wrong(0, "refused_delivery", fmt.Sprintf("refused delivery %q of message %q", r.Delivery, r.Key), "it has no refusal, or never came")
	}
}

// latestRefusal verifies a property of the store, if it has a consumer's latest refusal.
func (v *verifier) latestRefusal(row schema.PropertyRow) {
	if !strings.HasPrefix(row.Name, schema.LatestRefusalsPrefix) {
		return
	}
	v.looked()
	if _, isIntact := schema.DecodeLatestRefusal(row); !isIntact {
		v.wrong(0, "evidence_record", fmt.Sprintf("property %q", row.Name), "it is not the latest refusal of a consumer")
	}
}

// watermark verifies a property of the store, if it is a watermark.
func (v *verifier) watermark(row schema.PropertyRow) {
	if !strings.HasPrefix(row.Name, ledger.WatermarkPrefix) {
		return
	}
	v.looked()
	what := fmt.Sprintf("property %q", row.Name)
	through, err := time.Parse(time.RFC3339Nano, row.Value)
	if err != nil {
		v.wrong(0, "evidence_record", what, "%v", err)
	}
	v.pruneMark(0, what, through)
}
