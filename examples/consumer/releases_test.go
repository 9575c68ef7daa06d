package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/countersign/countersign/internal/testing/release"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"
)

const redeliveryProgram = "./testdata/redelivery"

func buildRedelivery(t *testing.T, module string) string {
	t.Helper()
	program := filepath.Join(t.TempDir(), "redelivery.exe")
	build := exec.CommandContext(t.Context(), "go", "build", "-buildvcs=false", "-o", program, redeliveryProgram)
	build.Dir = module
	out, err := build.CombinedOutput()
	require.NoError(t, err, "%s", out)
	return program
}

// During a roll-out, a message without an id goes back and forth between two releases.
func TestRedeliveryBetweenReleases(t *testing.T) {
	module := filepath.Join(release.Checkout(t, release.Second), "examples", "consumer")
	require.NoError(t, os.CopyFS(filepath.Join(module, redeliveryProgram), os.DirFS(redeliveryProgram)))
	programs := map[string]string{"old": buildRedelivery(t, module), "new": buildRedelivery(t, ".")}

	s, err := server.NewServer(&server.Options{Host: "127.0.0.1", Port: -1, JetStream: true, StoreDir: t.TempDir(), NoLog: true, NoSigs: true})
	require.NoError(t, err)
	s.Start()
	defer s.Shutdown()
	require.True(t, s.ReadyForConnections(patience))
	nc, err := nats.Connect(s.ClientURL(), nats.Timeout(patience))
	require.NoError(t, err)
	defer nc.Close()
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(patience))
	require.NoError(t, err)

	type delivery struct{ release, want string }
	type stream struct {
		payload    string
		deliveries []delivery
	}
	histories := map[string][]stream{
		"old first": {
			{"book", []delivery{{"old", "ack 1"}, {"new", "ack 1"}, {"old", "ack 1"}}},
			{"pen", []delivery{{"new", "ack 2"}, {"old", "reject 2"}, {"new", "ack 2"}}},
		},
		"new first": {
			{"book", []delivery{{"new", "ack 1"}, {"old", "ack 1"}, {"new", "ack 1"}}},
			{"pen", []delivery{{"new", "ack 2"}}},
		},
		"equal payloads": {
			{"book", []delivery{{"new", "ack 1"}}},
			{"book", []delivery{{"new", "ack 2"}, {"old", "ack 2"}, {"new", "ack 2"}}},
		},
	}
	for name, streams := range histories {
		for _, kind := range []string{"once", "gate"} {
			t.Run(fmt.Sprint(kind, "/", name), func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), patience)
				defer cancel()
				file := filepath.Join(t.TempDir(), "shop.db")
				for i, stream := range streams {
					publishInNewStream(t, js, stream.payload)
					for j, d := range stream.deliveries {
						consumer := exec.CommandContext(ctx, programs[d.release], s.ClientURL(), file, kind)
						consumer.Stderr = t.Output()
						out, err := consumer.Output()
						require.NoError(t, err)
						require.Equal(t, d.want, string(out), "stream %d, delivery %d", i+1, j+1)
					}
				}
			})
		}
	}
}

func publishInNewStream(t *testing.T, js jetstream.JetStream, payload string) {
	t.Helper()
	if err := js.DeleteStream(t.Context(), "orders"); err != nil {
		require.ErrorIs(t, err, jetstream.ErrStreamNotFound)
	}
	// On disk, a stream that is deleted twice in quick succession can keep its messages.
	stream, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "orders", Storage: jetstream.MemoryStorage})
	require.NoError(t, err)
	_, err = stream.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "place"})
	require.NoError(t, err)
	_, err = js.Publish(t.Context(), "orders", []byte(payload))
	require.NoError(t, err)
}
