//go:build unix

package faults

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/remote"
)

// This file is the worker in Go. Those in testdata do the same.

// planVariable has the plan of a worker's process, as JSON.
const planVariable = "COUNTERSIGN_TEST_WORKER_PLAN"

// A plan has the options of a worker. Times are in seconds.
type plan struct {
	Name        string `json:"name"`
	URL         string `json:"url"`
	Token       string `json:"token"`
	HTTP2       bool   `json:"http2"`
	Concurrency int    `json:"concurrency"`
	Lease       int    `json:"lease"`
	Timeout     int    `json:"timeout"`
	StopTimeout int    `json:"stopTimeout"`

	// Only the Go worker has these.
	GRPC    bool   `json:"grpc"`
	JSON    bool   `json:"json"`
	Mistake string `json:"mistake"` // see mistakes_test.go
}

const jobKind = "obey-orders"

// The payload is the path of the job's order. The name of that file is the job's name in the books.
var obeyOrders = occurrence.Define[string](jobKind, occurrence.JobOptions{})

func runWorker(text string) error {
	var p plan
	if err := json.Unmarshal([]byte(text), &p); err != nil {
		return err
	}
	transport := &http.Transport{Protocols: &http.Protocols{}}
	transport.Protocols.SetHTTP1(!p.HTTP2)
	transport.Protocols.SetUnencryptedHTTP2(p.HTTP2)
	client := remote.NewClient(&http.Client{Transport: transport}, p.URL, remote.ClientOptions{Token: p.Token, GRPC: p.GRPC, JSON: p.JSON})
	options := occurrence.WorkerOptions{
		Concurrency: p.Concurrency,
		Lease:       time.Duration(p.Lease) * time.Second,
		Timeout:     time.Duration(p.Timeout) * time.Second,
		StopTimeout: time.Duration(p.StopTimeout) * time.Second,
	}
	if p.Mistake != "" {
		options.Middleware = append(options.Middleware, mistakes[p.Mistake].wrap)
	}
	worker := occurrence.NewWorker(client, countersign.DefaultScope(), options)
	obeyOrders.Handle(worker, p.handle)
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	fmt.Println(ready, p.Name, "-", 0)
	if err := worker.Run(ctx); !errors.Is(err, context.Canceled) {
		return err
	}
	return nil
}

func (p plan) handle(ctx context.Context, path string, job occurrence.Claimed) error {
	fmt.Println(began, p.Name, filepath.Base(path), job.Attempt)
	end := awaitOrder(ctx, path)
	fmt.Println(end, p.Name, filepath.Base(path), job.Attempt)
	switch end {
	case failed:
		return errors.New("as ordered")
	case postponed:
		return occurrence.NotYet(time.Second, nil)
	case hung:
		select {}
	case stopped:
		return context.Cause(ctx)
	}
	return nil
}

// awaitOrder takes the order away, so that the job's next run waits for another one.
func awaitOrder(ctx context.Context, path string) event {
	for ctx.Err() == nil {
		if order, err := os.ReadFile(path); err == nil && os.Remove(path) == nil {
			return event(order)
		}
		select {
		case <-ctx.Done():
		case <-time.After(100 * time.Millisecond):
		}
	}
	return stopped
}
