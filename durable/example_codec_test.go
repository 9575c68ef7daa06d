package durable_test

import (
	"context"
	"fmt"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/memory"
)

// To store events with private fields, convert them to structs with exported fields, and pass those to Types. Types
// still checks the stored struct, and refuses an event that you have forgotten to convert. Nothing checks the
// conversion itself, so test it with all fields set.
func ExampleCodec_privateFields() {
	type Event any
	type refunded struct{ cents int } // in your domain
	type storedRefund struct{ Cents int }

	stored := durable.Types(2, map[string]Event{"refunded": storedRefund{}})
	codec := durable.Codec{
		Version: stored.Version,
		Encode: func(v any) ([]byte, error) {
			if event, isEvent := v.(*Event); isEvent { // otherwise v is a payload or a checkpoint
				if e, ok := (*event).(refunded); ok {
					v = new(Event(storedRefund{Cents: e.cents}))
				}
			}
			return stored.Encode(v)
		},
		Decode: func(data []byte, into any) error {
			err := stored.Decode(data, into)
			if event, isEvent := into.(*Event); isEvent {
				if e, ok := (*event).(storedRefund); ok {
					*event = refunded{cents: e.Cents}
				}
			}
			return err
		},
	}
	machine := durable.Machine[int, int, Event]{
		Version: 1,
		Codecs:  []durable.Codec{codec},
		Apply:   func(total int, event Event) int { return total + event.(refunded).cents },
		Decide: func(_, cents int) (durable.Decision[Event], error) {
			mail := durable.EffectRequest{Kind: "mail", Payload: cents}
			return durable.Decision[Event]{Events: []Event{refunded{cents}}, Effects: []durable.EffectRequest{mail}}, nil
		},
	}

	ctx := context.Background()
	refunds := durable.NewHost(memory.New(), machine, &durable.HostOptions{Create: true})
	_, err := refunds.Handle(ctx, durable.Grant{Owner: "order-42"}, durable.Inbox{ID: "1", PublishedNow: true}, 500)
	fmt.Println(err)
	fmt.Println(refunds.State(ctx, "order-42"))
	// Output:
	// <nil>
	// 500 1 <nil>
}
