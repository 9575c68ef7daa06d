package story

import (
	"fmt"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/model"
)

// addEvidence adds how a delivery was completed: which evidence there is under which contract, that the local state has committed it,
// and for which delivery the broker has confirmed the acknowledgment.
func (t *teller) addEvidence(r ack.Record) {
	s := record.DeliverySubject(r.Key)
	if r.EvidencedAt.IsZero() {
		return
	}
	// A record's terms don't change once it has evidence.
	evidence := fmt.Sprintf("%s, under version %d of the contract", r.Evidence, r.Terms.Version)
	if r.Terms.Version == 0 {
		evidence = r.Evidence + ", under an unknown version of the contract"
	}
	switch {
	case r.State == ack.TerminalFailure: // the evidence is not that of an effect
		t.add(model.Entry{At: r.EvidencedAt, Subject: s, Stage: stageAcknowledgment, What: "dead letter evidenced", Detail: evidence})
		return
	case r.Reference == "":
		evidence += "; the local state has not committed it yet"
	case r.CommittedAt.IsZero():
		evidence += "; " + describeLocalCommit(r) + ", at an unknown time"
		t.unknown("When the local state has committed the evidence of %s is unknown, because an earlier release has written the record.", s)
	}
	t.add(model.Entry{At: r.EvidencedAt, Subject: s, Stage: stageReceipt, What: "evidenced", Detail: evidence})
	t.add(model.Entry{At: r.CommittedAt, Subject: s, Stage: stageCommit, What: "committed", Detail: describeLocalCommit(r)})
	t.add(model.Entry{At: r.AcknowledgedAt, Subject: s, Stage: stageAcknowledgment, What: "acknowledged", Detail: describeConfirmation(r)})
}

func describeLocalCommit(r ack.Record) string {
	if r.Reference == r.Evidence {
		return "the local state has committed the evidence"
	}
	return "the local state has committed the evidence as " + r.Reference
}

func describeConfirmation(r ack.Record) string {
	if r.AcknowledgedDelivery == "" {
		return "the broker has confirmed it; for which delivery is unknown"
	}
	return "the broker has confirmed it for delivery " + r.AcknowledgedDelivery
}
