package selftest

import (
	"bytes"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/trigger"
)

var schemaMutants = []mutant{
	{"shows an event type's schema in another form", "values/event_types_keep_schemas_of_later_drafts", shows(func(d *eventlog.Definitions) {
		for i := range d.All {
			d.All[i].Body = bytes.TrimSpace(d.All[i].Body)
		}
	})},
	{"reads a trigger's schema as draft 7", "values/triggers_keep_schemas_of_later_drafts", sends(func(_ *broken, r *trigger.RegisterTriggers) {
		for i := range r.Triggers {
			r.Triggers[i].Schema = bytes.Replace(r.Triggers[i].Schema, []byte("draft/2020-12"), []byte("draft-07"), 1)
		}
	})},
}
