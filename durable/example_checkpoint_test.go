package durable_test

import (
	"context"
	"fmt"
	"log"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/memory"
)

// With checkpoints, a new process applies the owner's first 100 events, which check the machine, and those after the
// last checkpoint.
func ExampleCheckpointOptions() {
	ctx := context.Background()
	db := memory.New()
	applied := 0
	machine := durable.Machine[int, int, int]{
		IDPrefix: "account-",
		Version:  1,
		Apply: func(balance, amount int) int {
			applied++ // only to show it here
			return balance + amount
		},
		Decide: func(_, amount int) (durable.Decision[int], error) {
			return durable.Decision[int]{Events: []int{amount}}, nil
		},
	}
	deposit := func(accounts *durable.Host[int, int, int], id string) {
		in := durable.Inbox{ID: id, Fingerprint: durable.FingerprintPayload(payloadOf("10")), PublishedNow: true}
		if _, err := accounts.Handle(ctx, durable.Grant{Owner: "account-1"}, in, 10); err != nil {
			log.Fatal(err)
		}
	}

	options := &durable.HostOptions{Create: true, Checkpoints: &durable.CheckpointOptions{}}
	accounts := durable.NewHost(db, machine, options)
	for n := range 1005 {
		deposit(accounts, fmt.Sprint("msg-", n))
	}

	applied = 0
	restarted := durable.NewHost(db, machine, options)
	deposit(restarted, "msg-1005")
	fmt.Println(applied, "of 1005 events were applied")
	// Output: 105 of 1005 events were applied
}
