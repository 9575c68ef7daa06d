package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/sqlite"
)

// An Order is the body of a message, and the payload of its jobs.
type Order struct {
	ID   string `json:"id"`
	Item string `json:"item"`
}

// A Confirmation is the answer to an order.
type Confirmation struct {
	Order string `json:"order"`
	Left  int    `json:"left,omitzero"` // in stock after it
}

// Invoice is the job that follows each order.
var Invoice = occurrence.Define[Order]("send-invoice", occurrence.JobOptions{Concurrency: 4})

// reserve handles a message. The row, the job and the answer commit together, once.
func reserve(ctx context.Context, db *sqlite.Store, id string, body []byte) (Confirmation, error) {
	var order Order
	if err := json.Unmarshal(body, &order); err != nil {
		return Confirmation{}, err
	}
	return once.Do(ctx, db, once.Message{Handler: "reserve-stock", ID: id, Body: body, PublishedNow: true},
		func(ctx context.Context, tx *sqlite.Tx) (Confirmation, error) {
			answer := Confirmation{Order: order.ID}
			row := tx.SQL.QueryRowContext(ctx, "UPDATE stock SET quantity = quantity - 1 WHERE item = ? RETURNING quantity", order.Item)
			if err := row.Scan(&answer.Left); err != nil {
				return Confirmation{}, err
			}
			_, err := Invoice.Record(ctx, tx, order, &occurrence.RecordOptions{ID: order.ID}) // runs after the commit
			return answer, err
		})
}

// shopService is the process that gets killed. It reads messages from in, as lines with an id and a body. It writes its
// acknowledgments and its mails to out. When in ends, it sends the remaining invoices and returns.
func shopService(ctx context.Context, path string, in io.Reader, out io.Writer) error {
	db, err := sqlite.Open(ctx, path, &sqlite.Options{BusyTimeout: time.Minute})
	if err != nil {
		return err
	}
	defer func() { _ = db.Close() }()
	replies := log.New(out, "", 0) // safe for concurrent use

	// The next worker takes a job over when the lease of the killed one has ended. The default is a minute.
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Lease: time.Second})
	Invoice.Handle(worker, func(_ context.Context, order Order, job occurrence.Claimed) error {
		replies.Println("mail", job.GlobalID, order.ID) // the key is the same in each attempt
		time.Sleep(5 * time.Millisecond)                // until the mail server answers
		return nil
	})
	working, stop := context.WithCancel(ctx)
	defer stop()
	consumed := make(chan error, 1)
	go func() {
		defer stop()
		consumed <- consume(working, db, in, replies)
	}()
	if err := worker.Run(working); !errors.Is(err, context.Canceled) {
		return err
	}
	return <-consumed
}

func consume(ctx context.Context, db *sqlite.Store, in io.Reader, replies *log.Logger) error {
	messages := bufio.NewScanner(in)
	for messages.Scan() {
		id, body, _ := strings.Cut(messages.Text(), " ")
		answer, err := reserve(ctx, db, id, []byte(body))
		if !once.AckSafe(err) {
			return fmt.Errorf("message %s: %w", id, err)
		}
		replies.Println("ack", id, answer.Left)
	}
	return errors.Join(messages.Err(), awaitInvoices(ctx, db))
}

func awaitInvoices(ctx context.Context, db *sqlite.Store) error {
	for {
		triggers, err := db.ReadQueue(ctx, countersign.DefaultScope())
		if err != nil {
			return err
		}
		unfinished := 0
		for _, t := range triggers {
			unfinished += t.Counts[occurrence.Waiting] + t.Counts[occurrence.InProgress]
		}
		if unfinished == 0 {
			return nil
		}
		time.Sleep(20 * time.Millisecond)
	}
}
