package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
)

// An Answer is the model's next message, with its price.
type Answer struct {
	Text  string
	Calls []Call
	Cents int
}

// A chunk is a piece of a streamed answer. Only the last one has the calls and the price.
type chunk struct {
	Answer
	IsLast bool
}

type toolRequest struct{ Key, Tool, Input string }

// A client calls the model and the tools. Put your provider's SDK here, with its own retries turned off.
type client struct {
	url  string
	http *http.Client
}

// ask returns the model's next answer. After each chunk, show gets the whole text so far.
func (c client) ask(ctx context.Context, messages []Message, show func(text string)) (Answer, error) {
	return c.callModel(ctx, "/messages", messages, show)
}

func (c client) summarise(ctx context.Context, document string) (Answer, error) {
	return c.callModel(ctx, "/summaries", document, func(string) {})
}

// callModel sends no idempotency key, because most model APIs accept none. So a lost answer is paid for again.
func (c client) callModel(ctx context.Context, path string, body any, show func(text string)) (Answer, error) {
	response, err := c.post(ctx, path, body)
	if err != nil {
		return Answer{}, err
	}
	defer func() { _ = response.Body.Close() }()
	if err := modelErrorOf(response); err != nil {
		return Answer{}, err
	}

	var text strings.Builder
	chunks := json.NewDecoder(response.Body)
	for {
		var next chunk
		if err := chunks.Decode(&next); err != nil { // also io.EOF: a stream that ends early is no answer
			return Answer{}, fmt.Errorf("the model's answer is incomplete: %w", err)
		}
		text.WriteString(next.Text)
		if next.IsLast {
			return Answer{Text: text.String(), Calls: next.Calls, Cents: next.Cents}, nil
		}
		show(text.String())
	}
}

// useTool sends the step's key, by which the tools recognise a repeated request. For a tool that can't, use flow.Call.
func (c client) useTool(ctx context.Context, key string, call Call) (output string, err error) {
	response, err := c.post(ctx, "/tools", toolRequest{Key: key, Tool: call.Tool, Input: call.Input})
	if err != nil {
		return "", err
	}
	defer func() { _ = response.Body.Close() }()
	if err := errorOf(response); err != nil {
		return "", err
	}
	err = json.NewDecoder(response.Body).Decode(&output)
	return output, err
}

func (c client) post(ctx context.Context, path string, body any) (*http.Response, error) {
	text, err := json.Marshal(body)
	if err != nil {
		return nil, err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, c.url+path, bytes.NewReader(text))
	if err != nil {
		return nil, err
	}
	return c.http.Do(request)
}
