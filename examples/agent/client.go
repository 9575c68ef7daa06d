package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
)

// A Message is a part of the conversation.
type Message struct {
	Role string // "user", "model" or "tool"
	Text string
	Tool string `json:",omitzero"` // that the model wants to use, with Text as its input
}

// An Answer is the model's next message, with its price.
type Answer struct {
	Message
	Cents int
}

// A client calls the model and the tools.
type client struct{ url string }

// ask sends no key, because most APIs of models know none. So a request whose answer is lost is paid for, and is made again.
func (c client) ask(messages []Message) func(context.Context, string) (Answer, error) {
	return func(ctx context.Context, _ string) (answer Answer, err error) {
		err = c.post(ctx, "/messages", messages, &answer)
		return answer, err
	}
}

// useTool sends the step's key, by which the tools recognise a repeated request. For a tool that can't, use flow.Call.
func (c client) useTool(answer Answer) func(context.Context, string) (string, error) {
	return func(ctx context.Context, key string) (output string, err error) {
		err = c.post(ctx, "/tools", toolRequest{Key: key, Tool: answer.Tool, Input: answer.Text}, &output)
		return output, err
	}
}

type toolRequest struct{ Key, Tool, Input string }

func (c client) post(ctx context.Context, path string, body, result any) error {
	text, err := json.Marshal(body)
	if err != nil {
		return err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, c.url+path, bytes.NewReader(text))
	if err != nil {
		return err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer func() { _ = response.Body.Close() }()
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s has answered %s", path, response.Status)
	}
	return json.NewDecoder(response.Body).Decode(result)
}
