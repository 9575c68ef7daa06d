package ops

import (
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/ops/model"
)

// An Act is an entry of the audit log as operators read it. See [model.Act] for the fields.
type Act = model.Act

func newAct(a audit.Act) Act {
	return Act{At: a.At, Operator: a.Operator, Action: a.Action, Subject: a.Subject, Reason: a.Reason}
}
