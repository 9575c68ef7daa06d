package verify

import (
	"fmt"
	"strings"
	"time"

	ackrules "github.com/countersign/countersign/ack/rules"
	"github.com/countersign/countersign/store/engine/internal/ledger"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// evidence verifies the record of a message.
func (v *verifier) evidence(row schema.EvidenceRow) {
	v.looked()
	what := fmt.Sprintf("evidence about message %q", row.Key)
	r, err := row.Decode(time.Time{})
	if err != nil {
		v.wrong(0, "evidence_record", what, "%v", err)
		return
	}
	if again, err := schema.NewEvidenceRow(r); err != nil || again.Listed != row.Listed || again.ExpiresAt.UnixMicro() != row.ExpiresAt.UnixMicro() {
		v.wrong(0, "evidence_index", what, "it can't be found as one in state %s that expires at %v", r.State, r.ExpiresAt)
	}
	if missing := ackrules.MissingField(r); missing != "" {
		v.wrong(0, "evidence_missing", what, "its state is %s, without %s", r.State, missing)
	}
}

// watermark verifies a property of the store, if it is a watermark.
func (v *verifier) watermark(row schema.PropertyRow) {
	if !strings.HasPrefix(row.Name, ledger.WatermarkPrefix) {
		return
	}
	v.looked()
	if _, err := time.Parse(time.RFC3339Nano, row.Value); err != nil {
		v.wrong(0, "evidence_record", fmt.Sprintf("property %q", row.Name), "%v", err)
	}
}
