package occurrence_test

import (
	"context"
	"fmt"
	"log"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
)

// In a transaction, either all jobs are recorded or none, however many they are.
func ExampleJob_RecordAll() {
	ctx := context.Background()
	db := memory.New()
	SendDigest := occurrence.Define[string]("send-digest", occurrence.JobOptions{})
	digests := []string{"ann", "bob", "eve"}

	err := db.InTx(ctx, func(ctx context.Context, tx *memory.Tx) error {
		_, err := SendDigest.RecordAll(ctx, tx, digests, nil)
		return err
	})
	if err != nil {
		log.Fatal(err)
	}

	kinds, err := db.ReadQueue(ctx, countersign.DefaultScope())
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(kinds[0].Trigger, kinds[0].Counts[occurrence.Waiting])
	// Output: send-digest 3
}
