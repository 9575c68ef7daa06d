package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign/flow"
)

// This file decides what a provider's refusal means for a flow. Only a fault of the request itself is final. Any other
// cause would fail every agent and skip every document, so it must let them wait.

var (
	errRejected = flow.NewError("the request was rejected")
	errAccount  = errors.New("the provider refuses the account")
)

// accountPause is how long all calls pause after the provider has refused the account.
const accountPause = time.Minute

// accountPhrases are parts of the messages with which Anthropic's API refuses an account: for used-up credit, a
// spending limit, and a disabled organisation. These have the same status 400 and the same error type as a wrong
// request.
var accountPhrases = []string{"credit balance", "usage limit", "spend limit", "spending limit", "has been disabled"}

// modelErrorOf is errorOf for a call of the model. If the provider would refuse other calls too, it pauses them all.
func modelErrorOf(response *http.Response) error {
	err := errorOf(response)
	delay := retryAfter(response.Header.Get("Retry-After"))
	switch {
	case errors.Is(err, errAccount):
		return modelLimit.Throttled(max(delay, accountPause), err)
	case response.StatusCode == http.StatusTooManyRequests:
		return modelLimit.Throttled(delay, err)
	}
	return err
}

// errorOf returns nil for a success. An outage is a temporary error: the step is retried, and then holds its flow.
func errorOf(response *http.Response) error {
	status := response.StatusCode
	if status == http.StatusOK {
		return nil
	}
	reason, _ := io.ReadAll(io.LimitReader(response.Body, 500)) // the status is enough without it
	reason = bytes.TrimSpace(reason)
	switch {
	case status == http.StatusUnauthorized, status == http.StatusPaymentRequired, isAboutAccount(string(reason)):
		return fmt.Errorf("%w: status %d: %s", errAccount, status, reason)
	case status == http.StatusBadRequest && len(reason) > 0, status == http.StatusRequestEntityTooLarge:
		return fmt.Errorf("%w: %s", errRejected, reason)
	}
	return fmt.Errorf("status %d: %s", status, reason)
}

func isAboutAccount(reason string) bool {
	reason = strings.ToLower(reason)
	return slices.ContainsFunc(accountPhrases, func(phrase string) bool { return strings.Contains(reason, phrase) })
}

// retryAfter reads a date or a number of seconds. Throttled turns the 0 of a missing header into a second.
func retryAfter(header string) time.Duration {
	if at, err := http.ParseTime(header); err == nil {
		return time.Until(at)
	}
	seconds, _ := strconv.ParseInt(header, 10, 32)
	return time.Duration(seconds) * time.Second
}
