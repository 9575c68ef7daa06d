package ack_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"log"
	"os"
	"path/filepath"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/store/sqlite"
)

func countVisits(ctx context.Context, tx *sqlite.Tx, batch iter.Seq2[context.Context, ack.Message]) error {
	total := 0
	for ctx, m := range batch { // each message has its own context, for its data subject and its jobs
		countersign.SetDataSubject(ctx, m.Headers.Get("customer"))
		var visits int
		if err := json.Unmarshal(m.Payload, &visits); err != nil {
			return ack.Never(err) // only this message becomes a dead letter
		}
		total += visits
	}
	_, err := tx.SQL.ExecContext(ctx, "UPDATE counter SET visits = visits + ?", total)
	return err
}

// A broker delivers one of two messages twice. Each counts once, however they are divided into batches.
func ExampleOnceAll() {
	ctx := context.Background()
	folder, err := os.MkdirTemp("", "visits-")
	if err != nil {
		log.Fatal(err)
	}
	defer func() { _ = os.RemoveAll(folder) }()
	db, err := sqlite.Open(ctx, filepath.Join(folder, "visits.db"), nil)
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	if _, err := db.DB().Exec("CREATE TABLE counter (visits INTEGER); INSERT INTO counter VALUES (0)"); err != nil {
		log.Fatal(err)
	}

	// In a service, the source comes from the module of your broker, such as brokers/kafka.
	morning := ack.Message{ID: "1", Key: "morning", Payload: []byte("30"), PublishedAt: time.Now()}
	evening := ack.Message{ID: "2", Key: "evening", Payload: []byte("12"), PublishedAt: time.Now()}
	source := newBroker(morning, evening, morning)

	if err := ack.OnceAll(ctx, source, db, "count-visits", countVisits, ack.Options{}); !errors.Is(err, countersign.ErrClosed) {
		log.Fatal(err)
	}

	var visits int
	if err := db.DB().QueryRow("SELECT visits FROM counter").Scan(&visits); err != nil {
		log.Fatal(err)
	}
	fmt.Println("visits:", visits)
	// Output: visits: 42
}
