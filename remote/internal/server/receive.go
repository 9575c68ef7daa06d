package server

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net/http"

	"connectrpc.com/connect/v2"
	"google.golang.org/protobuf/proto"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/remote/internal/wire"
)

const (
	envelopeBytes = 5 // before a message of gRPC or of a stream
	maxBodyBytes  = wire.MaxRequestBytes + envelopeBytes

	firstBufferBytes = 512
)

var (
	errTooLarge = connect.NewError(connect.CodeResourceExhausted, "the request is too large") // package wire makes a LimitError of it
	errNoGzip   = &countersign.MalformedError{Field: "request", Reason: "can't be decompressed: send gzip, or name no compression"}
)

// receive reads the one message of a request. It does not leave that to connect, which can't be told how much memory there is, and
// takes a broken envelope for a failure of the server.
func (c *call) receive(ctx context.Context, m proto.Message) error {
	data, err := c.readBody()
	if err != nil {
		return err
	}
	isCompressed := c.format.hasGzip
	if c.format.hasEnvelope {
		if data, isCompressed, err = openEnvelope(data, c.format.hasGzip); err != nil {
			return err
		}
	}
	switch {
	case len(data) > wire.MaxRequestBytes:
		err = errTooLarge
	case isCompressed && len(data) > 0:
		data, err = c.inflate(ctx, data)
	default:
		err = c.awaitRoom(ctx, len(data))
	}
	if err != nil {
		return err
	}
	items, err := wire.UnmarshalRequest(data, c.format.isJSON, m)
	if err != nil {
		return err
	}
	if c.class.isLong() {
		return c.chargeLongCall(proto.Size(m))
	}
	c.room.shrink(c.class.costOf(len(data), decodedItemCost*int64(items)))
	return nil
}

// readBody returns the whole body. If there is no memory for it, it discards the rest, because many clients read no response before
// they have sent all.
func (c *call) readBody() ([]byte, error) {
	most := maxBodyBytes + 1 // with room for the read that finds the end
	if length := c.request.ContentLength; length > 0 {
		most = min(most, int(length)+1)
	}
	var data []byte
	for {
		if len(data) == cap(data) {
			if len(data) >= most { // middleware has replaced the body
				most = maxBodyBytes + 1
			}
			size := max(2*len(data), firstBufferBytes)
			if size+firstBufferBytes >= most {
				size = most
			}
			if overload := c.chargeBuffer(size); overload != nil {
				if _, err := io.Copy(io.Discard, c.body); err != nil {
					return nil, failureOfRead(err)
				}
				return nil, overload
			}
			data = append(make([]byte, 0, size), data...)
		}
		n, err := c.body.Read(data[len(data):cap(data)])
		data = data[:len(data)+n]
		if errors.Is(err, io.EOF) {
			return data, nil
		}
		if err != nil {
			return nil, failureOfRead(err)
		}
	}
}

func failureOfRead(err error) error {
	if _, isTooLarge := errors.AsType[*http.MaxBytesError](err); isTooLarge {
		return errTooLarge
	}
	return wire.ErrIncomplete
}

// openEnvelope returns the message of a body that must have exactly one.
func openEnvelope(body []byte, hasGzip bool) (message []byte, isCompressed bool, err error) {
	malformed := func(reason string) error { return &countersign.MalformedError{Field: "request", Reason: reason} }
	if len(body) < envelopeBytes {
		return nil, false, malformed("has no message: send one, behind a byte of flags and four bytes with its length")
	}
	flags, length, message := body[0], binary.BigEndian.Uint32(body[1:]), body[envelopeBytes:]
	switch {
	case flags > 1:
		err = malformed("has no envelope, or unknown flags in it: send a byte of flags and four bytes with the length before the message")
	case length > wire.MaxRequestBytes:
		err = errTooLarge
	case int(length) > len(message):
		err = malformed("is shorter than its envelope says")
	case int(length) < len(message):
		err = malformed("has more than one message, or is longer than its envelope says")
	case flags == 1 && !hasGzip:
		err = malformed("has a compressed message, and no header that names the compression")
	}
	return message, flags == 1, err
}

// inflate counts the bytes of a message before it keeps any. So it can wait for the room that it needs, allocates once, and allocates
// nothing for a message that is too large.
func (c *call) inflate(ctx context.Context, packed []byte) ([]byte, error) {
	size, err := inflatedSize(packed, smallBytes)
	if errors.Is(err, errTooLarge) {
		if err := acquire(ctx, c.memory.measuring, 1); err != nil {
			return nil, err
		}
		size, err = inflatedSize(packed, wire.MaxRequestBytes)
		c.memory.measuring.Release(1)
	}
	if err != nil {
		return nil, err
	}
	if err := c.awaitRoom(ctx, max(size, len(packed))); err != nil {
		return nil, err
	}
	reader, err := gzip.NewReader(bytes.NewReader(packed))
	if err != nil {
		return nil, errNoGzip
	}
	data := make([]byte, size)
	if _, err := io.ReadFull(reader, data); err != nil {
		return nil, errNoGzip
	}
	return data, nil
}

func inflatedSize(packed []byte, most int64) (int, error) {
	reader, err := gzip.NewReader(bytes.NewReader(packed))
	if err != nil {
		return 0, errNoGzip
	}
	size, err := io.Copy(io.Discard, io.LimitReader(reader, most+1))
	switch {
	case err != nil:
		return 0, errNoGzip
	case size > most:
		return 0, errTooLarge
	}
	return int(size), nil
}
