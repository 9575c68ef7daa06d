package storetest

import (
	"errors"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/trigger"
)

var work1 = countersign.Application(shop.EventStore)

func registerTriggers(all ...trigger.Trigger) trigger.RegisterTriggers {
	return trigger.RegisterTriggers{EventStore: shop.EventStore, Triggers: all}
}

func anyPayload(id string) trigger.Trigger { return trigger.Trigger{ID: id, Schema: []byte(`true`)} }

// workOf returns a request that records work, one piece for each id.
func workOf(scope countersign.Scope, trigger string, ids ...string) occurrence.RecordOccurrences {
	r := occurrence.RecordOccurrences{Scope: scope}
	for _, id := range ids {
		r.Records = append(r.Records, occurrence.Record{Trigger: trigger, IdempotencyID: id, Payload: []byte(`{"of": "` + id + `"}`)})
	}
	return r
}

var errFlow = errors.New("the handler fails")
