package storetest

import (
	"strings"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/trigger"
)

// A store may keep a schema of 2020-12 in another form, so that older releases can read it. Its users
// must not notice that.
var schemaCases = []Case{
	{Group: "values", Name: "event_types_keep_schemas_of_later_drafts", Needs: []Need{NeedEvents}, Run: registerLaterEventType},
	{Group: "values", Name: "triggers_keep_schemas_of_later_drafts", Needs: []Need{needTriggers}, Run: registerLaterTrigger},
}

const laterSchema = ` {"$schema": "https://json-schema.org/draft/2020-12/schema", "$ref": "#/$defs/place", "unevaluatedProperties": false,
	"$defs": {"place": {"properties": {"at": {"prefixItems": [{"type": "number"}], "items": false}}}}} `

func registerLaterEventType(t T, h Harness) {
	s := newSession(t, h)
	s.send(accepted, register(eventlog.EventType{ID: noted, Schema: []byte(laterSchema)}))
	s.reopen()
	s.send(duplicate, register(eventlog.EventType{ID: noted, Schema: []byte(strings.ReplaceAll(laterSchema, " ", ""))}))
	s.send(accepted, appendOf(event(noted, "a", `{"at":[1]}`)))
	s.send(violations, appendOf(event(noted, "a", `{"at":["x",2],"other":1}`)))
	s.compareAll()
}

func registerLaterTrigger(t T, h Harness) {
	s := newSession(t, h)
	s.send(accepted, registerTriggers(anyPayload("send")))
	s.send(accepted, registerTriggers(trigger.Trigger{ID: "send", Schema: []byte(laterSchema)}))
	s.reopen()
	compact := trigger.Trigger{ID: "send", Schema: []byte(strings.ReplaceAll(laterSchema, " ", ""))}
	s.send(duplicate, registerTriggers(compact))
	compact.Name = "A name"
	s.send(accepted, registerTriggers(compact))
	work := workOf(shop.Scope(), "send", "valid", "has another member")
	work.Records[0].Payload = []byte(`{"at":[1]}`)
	if s.canTest(needQueue) {
		s.exchange(work)
	}
	s.exchange(trigger.ReadTriggers{EventStore: shop.EventStore, ID: "send"})
	s.compareAll()
}
