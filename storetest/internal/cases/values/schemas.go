package values

import (
	"strings"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
	"github.com/countersign/countersign/trigger"
)

// SchemaCases register schemas of 2020-12. A store may keep one in another form. Its users must not notice that.
var SchemaCases = []suite.Case{
	{Group: "values", Name: "event_types_keep_schemas_of_later_drafts", Needs: []suite.Need{suite.NeedEvents}, Run: registerLaterEventType},
	{Group: "values", Name: "triggers_keep_schemas_of_later_drafts", Needs: []suite.Need{suite.NeedTriggers}, Run: registerLaterTrigger},
}

const laterSchema = ` {"$schema": "https://json-schema.org/draft/2020-12/schema", "$ref": "#/$defs/place", "unevaluatedProperties": false,
	"$defs": {"place": {"properties": {"at": {"prefixItems": [{"type": "number"}], "items": false}}}}} `

func registerLaterEventType(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.Send(model.Accepted, sample.Register(eventlog.EventType{ID: sample.Noted, Schema: []byte(laterSchema)}))
	s.Reopen()
	s.Send(model.Duplicate, sample.Register(eventlog.EventType{ID: sample.Noted, Schema: []byte(strings.ReplaceAll(laterSchema, " ", ""))}))
	s.Send(model.Accepted, sample.AppendOf(sample.Event(sample.Noted, "a", `{"at":[1]}`)))
	s.Send(model.Violations, sample.AppendOf(sample.Event(sample.Noted, "a", `{"at":["x",2],"other":1}`)))
	s.CompareAll()
}

func registerLaterTrigger(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.Send(model.Accepted, sample.RegisterTriggers(sample.AnyPayload("send")))
	s.Send(model.Accepted, sample.RegisterTriggers(trigger.Trigger{ID: "send", Schema: []byte(laterSchema)}))
	s.Reopen()
	compact := trigger.Trigger{ID: "send", Schema: []byte(strings.ReplaceAll(laterSchema, " ", ""))}
	s.Send(model.Duplicate, sample.RegisterTriggers(compact))
	compact.Name = "A name"
	s.Send(model.Accepted, sample.RegisterTriggers(compact))
	work := sample.WorkOf(sample.Shop.Scope(), "send", "valid", "has another member")
	work.Records[0].Payload = []byte(`{"at":[1]}`)
	if s.CanTest(suite.NeedQueue) {
		s.Exchange(work)
	}
	s.Exchange(trigger.ReadTriggers{EventStore: sample.Shop.EventStore, ID: "send"})
	s.CompareAll()
}
