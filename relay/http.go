package relay

import (
	"bytes"
	"context"
	"errors"
	"net/http"
	"net/url"
	"strconv"

	"github.com/countersign/countersign"
)

// An HTTPPublisher sends each effect as a POST request. The body is the effect's payload, and the header Idempotency-Key
// has [Publication].ID, so that the receiver can recognise repetitions. The request also has the [TraceHeaders].
//
// An answer with a status from 200 to 299 means that the effect was applied. The statuses 400, 410, 413, 415 and 422
// say that the request itself is wrong, and park the effect. After any other answer it is sent again later, also after
// 401 and 404, which a wrong setting of either side causes. The next attempt waits at least as long as the header
// Retry-After says, up to 24 hours. A parked [Message] holds up its key, so name the status of a final refusal in
// RejectedStatus.
//
// If the receiver uses [github.com/countersign/countersign/idempotency.Handler], its problem "refused" (409) means
// rejected. Its problem "key-reused" (422) parks the effect, because an earlier attempt may have been applied. So does a
// replayed response that neither applies nor rejects the effect: it would never change.
//
// Errors name the scheme and the host of the URL. Its other parts, and those of redirects, are redacted, also where the
// receiver's answer quotes them.
type HTTPPublisher struct {
	URL    string
	Header http.Header // of each request, as Authorization and Content-Type; optional

	// Client is optional. Without a Transport, requests have the settings of [http.DefaultTransport], and a relay
	// keeps up to [Options].Concurrency idle connections to a host until it stops. In a Transport of your own, set
	// MaxIdleConnsPerHost to that number.
	Client *http.Client

	// RejectedStatus is optional: the status from 400 to 499 with which the receiver refuses an effect for good. Such
	// an effect is [Rejected], so nobody can send it again, and it raises no alarm. Choose a status that the receiver
	// uses for nothing else. Many frameworks answer 422 to any body that doesn't fit, as after a faulty deployment.
	//
	// The problems "key-reused" and "key-in-use" of package idempotency never reject an effect.
	RejectedStatus int
}

var _ Publisher = (*HTTPPublisher)(nil)

// The headers of a request, besides Idempotency-Key. Characters that a header can't have are escaped as in a URL.
const (
	HeaderOwner         = "Countersign-Owner"
	HeaderKey           = "Countersign-Key"    // [Publication.Key], unless it is empty
	HeaderEffect        = "Countersign-Effect" // the effect's id, which is unique for its owner
	HeaderKind          = "Countersign-Kind"
	HeaderSchemaVersion = "Countersign-Schema-Version"
	HeaderCodecVersion  = "Countersign-Codec-Version"
)

const maxRedirects = 10

// Publish implements [Publisher].
func (h *HTTPPublisher) Publish(ctx context.Context, p Publication) error {
	switch {
	case h == nil || h.URL == "":
		return Never(&countersign.MalformedError{Field: "publisher", Reason: "has no URL"})
	case h.RejectedStatus != 0 && (h.RejectedStatus < 400 || h.RejectedStatus > 499):
		return Never(&countersign.MalformedError{Field: "publisher's RejectedStatus", Reason: "is not from 400 to 499"})
	case ctx == nil:
		return &countersign.MalformedError{Field: "context", Reason: "is nil"}
	}
	payload := p.Effect.Payload
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, h.URL, bytes.NewReader(payload.Bytes))
	if err != nil {
		return Never(&countersign.MalformedError{Field: "publisher's URL", Reason: "can't be parsed"}) // err quotes it
	}
	if h.Header != nil {
		req.Header = h.Header.Clone()
	}
	req.Header.Set("Idempotency-Key", p.ID)
	if req.Header.Get("Content-Type") == "" {
		req.Header.Set("Content-Type", "application/octet-stream")
	}
	req.Header.Set(HeaderOwner, url.PathEscape(p.Owner))
	if key := p.Key(); key != "" {
		req.Header.Set(HeaderKey, url.PathEscape(key))
	}
	req.Header.Set(HeaderEffect, url.PathEscape(p.Effect.ID))
	req.Header.Set(HeaderKind, url.PathEscape(p.Effect.Kind))
	req.Header.Set(HeaderSchemaVersion, strconv.FormatUint(uint64(payload.SchemaVersion), 10))
	req.Header.Set(HeaderCodecVersion, strconv.FormatUint(uint64(payload.CodecVersion), 10))
	if traceparent, tracestate := TraceHeaders(ctx, p); traceparent != "" {
		req.Header.Set("Traceparent", traceparent)
		req.Header.Del("Tracestate")
		if tracestate != "" {
			req.Header.Set("Tracestate", tracestate)
		}
	}
	client := http.Client{}
	if h.Client != nil {
		client = *h.Client
	}
	if client.Transport == nil {
		client.Transport = defaultTransport(req)
	}
	var secrets urlSecrets
	secrets.add(h.URL)
	follow := client.CheckRedirect
	client.CheckRedirect = func(next *http.Request, via []*http.Request) error {
		secrets.add(next.URL.String())
		if req.Header.Get("Referer") == "" {
			next.Header.Del("Referer") // net/http has put the last URL there, for the next server's log
		}
		switch {
		case next.Method != http.MethodPost: // it would arrive without its body
			return http.ErrUseLastResponse
		case follow != nil:
			return follow(next, via)
		case len(via) >= maxRedirects:
			return errors.New("too many redirects")
		}
		return nil
	}
	res, err := client.Do(req)
	if err != nil {
		return secrets.redactError(req.URL, err)
	}
	defer func() { _ = res.Body.Close() }()
	return answerError(res, &secrets, h.RejectedStatus)
}
