package record

import (
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/ops/model"
)

// ActOf returns an entry of the audit log as operators read it.
func ActOf(a audit.Act) model.Act {
	return model.Act{At: a.At, Operator: a.Operator, Action: a.Action, Subject: a.Subject, Reason: a.Reason}
}
