package main

import (
	"bytes"
	"context"
	"database/sql"
	_ "embed" // for the page
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/flow"
)

//go:embed page.html
var page []byte

// newServer returns the API. userOf is your authentication, and returns the id of the user or an empty string.
func (s *service) newServer(address string, userOf func(*http.Request) string) *http.Server {
	routes := http.NewServeMux()
	limited := http.NewServeMux()
	limited.Handle("PUT /", app.LimitRequests(32, routes))
	limited.Handle("/", routes) // a stream would keep its slot, and a burst must not fail the health probe
	server := &http.Server{Addr: address, Handler: limited, ReadTimeout: time.Minute}
	serving, endStreams := context.WithCancel(context.Background())
	server.RegisterOnShutdown(endStreams) // or else each shutdown would wait for the open streams

	handle := func(pattern string, handler func(w http.ResponseWriter, r *http.Request, run string)) {
		routes.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			user := userOf(r)
			if user == "" {
				http.Error(w, "sign in first", http.StatusUnauthorized)
				return
			}
			// The client chooses the id, so it is the same in a repeated request. The prefix keeps users apart.
			handler(w, r, url.PathEscape(user)+"/"+r.PathValue("id"))
		})
	}
	handle("PUT /runs/{id}", s.serveStart)
	handle("PUT /runs/{id}/approved/{call}", func(w http.ResponseWriter, r *http.Request, run string) {
		respond(w, s.decide(r.Context(), run, r.PathValue("call"), true))
	})
	handle("PUT /runs/{id}/denied/{call}", func(w http.ResponseWriter, r *http.Request, run string) {
		respond(w, s.decide(r.Context(), run, r.PathValue("call"), false))
	})
	handle("PUT /runs/{id}/stopped", func(w http.ResponseWriter, r *http.Request, run string) {
		respond(w, s.stop(r.Context(), run))
	})
	handle("GET /runs/{id}/events", func(w http.ResponseWriter, r *http.Request, run string) {
		s.serveEvents(w, r, run, serving.Done())
	})
	routes.HandleFunc("GET /{$}", func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(page) })
	routes.Handle("GET /healthz", s.Health())
	return server
}

func (s *service) serveStart(w http.ResponseWriter, r *http.Request, run string) {
	prompt, err := io.ReadAll(http.MaxBytesReader(w, r.Body, 64<<10))
	if err != nil || len(prompt) == 0 {
		http.Error(w, "send a prompt of at most 64 KiB", http.StatusBadRequest)
		return
	}
	respond(w, s.start(r.Context(), run, string(prompt)))
}

// serveEvents streams a run's progress as server-sent events: first all messages, and then those of the current turn
// whenever they change. It reads the database, because the agent can run in another process.
// A browser reconnects by itself.
func (s *service) serveEvents(w http.ResponseWriter, r *http.Request, run string, shutdown <-chan struct{}) {
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("Cache-Control", "no-store")
	var sent []byte
	firstTurn := 0
	for {
		progress, err := s.readProgress(r.Context(), run, firstTurn)
		if errors.Is(err, sql.ErrNoRows) && sent == nil {
			respond(w, err)
			return
		}
		if err != nil { // a browser reconnects after the end of a stream, but not after an error status
			slog.InfoContext(r.Context(), "a stream has ended early", "error", err)
			return
		}
		event, _ := json.Marshal(progress) // strings and numbers can always be encoded
		if !bytes.Equal(event, sent) {
			fmt.Fprintf(w, "data: %s\n\n", event)
			sent = event
		}
		if err := http.NewResponseController(w).Flush(); err != nil || progress.State != "running" {
			return
		}
		firstTurn = progress.Turn
		select {
		case <-time.After(refreshInterval):
		case <-r.Context().Done():
			return
		case <-shutdown:
			return
		}
	}
}

func respond(w http.ResponseWriter, err error) {
	_, isUnknown := errors.AsType[*flow.UnknownError](err)
	_, isTooLate := errors.AsType[*flow.TooLateError](err)
	switch {
	case err == nil:
		w.WriteHeader(http.StatusNoContent)
	case isUnknown, errors.Is(err, sql.ErrNoRows):
		http.Error(w, "there is no such run or call", http.StatusNotFound)
	case isTooLate, errors.Is(err, errConflict):
		http.Error(w, err.Error(), http.StatusConflict)
	case errors.Is(err, countersign.ErrRefused):
		http.Error(w, err.Error(), http.StatusBadRequest)
	default:
		slog.Error("a request has failed", "error", err)
		http.Error(w, "try again", http.StatusServiceUnavailable)
	}
}
