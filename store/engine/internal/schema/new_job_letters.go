package schema

import (
	"cmp"
	"strconv"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/digest"
	"github.com/countersign/countersign/internal/port/deadletter"
	"github.com/countersign/countersign/internal/repeat"
)

// Letter returns the dead letter of a row that can't become a job. Its subject is the kind, its body is the payload, and its headers
// are the other columns.
//
// Each row has a key of its own, because two tenants can use the same id, and an erasure takes all letters of a key.
func (r NewJobRow) Letter(refusal error) deadletter.Letter {
	number := strconv.FormatInt(r.Number, 10)
	key := digest.Of(number, r.InsertedAt.Format(time.RFC3339Nano), r.EventStore, r.Tenant, r.Kind, r.ID)[:16]
	origin := deadletter.Origin{
		Key:         deadletter.Message{Handler: deadletter.NewJobs, ID: key}.Key(),
		MessageID:   cmp.Or(nameOrNothing(r.ID), key),
		OrderKey:    nameOrNothing(r.OrderKey),
		Delivery:    number,
		Reason:      repeat.ErrorText(refusal.Error(), ack.MaxReasonBytes),
		PublishedAt: r.InsertedAt,
		Handler:     deadletter.NewJobs,
	}
	return deadletter.Letter{Origin: origin, Content: deadletter.Content{Subject: r.Kind, Headers: r.headers(), Body: []byte(r.Payload)}}
}

func (r NewJobRow) headers() (all []deadletter.Header) {
	add := func(name, value string) {
		if value != "" {
			all = append(all, deadletter.Header{Name: name, Value: []byte(value)})
		}
	}
	add("id", r.ID)
	add("tenant", r.Tenant)
	add("event_store", r.EventStore)
	add("order_key", r.OrderKey)
	add("unique_key", r.UniqueKey)
	add("limit_key", r.LimitKey)
	add("cause", r.Cause)
	add("traceparent", r.Traceparent)
	add("tracestate", r.Tracestate)
	if r.Priority != 0 {
		add("priority", strconv.Itoa(r.Priority))
	}
	if !r.DueAt.IsZero() {
		add("run_at", r.DueAt.Format(time.RFC3339Nano))
	}
	return all
}

// nameOrNothing drops a malformed name. A row can have one if its writer has gone past the triggers.
func nameOrNothing(name string) string {
	if countersign.CheckIdentity("", name) != nil {
		return ""
	}
	return name
}
