package wire

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"

	"connectrpc.com/connect/v2"
	"connectrpc.com/connect/v2/connectproto"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/countersign/countersign"
)

// MaxRequestBytes is the size of the largest request, after decompression.
const MaxRequestBytes = 32 << 20

// ClientCodecs returns the binary codec and that for JSON. They ignore unknown fields, and don't send fields that have their default
// value. JSON that is not from a server is an error: see [clientJSONCodec].
func ClientCodecs() []connect.Codec {
	return []connect.Codec{
		&connectproto.BinaryCodec{UnmarshalOptions: proto.UnmarshalOptions{DiscardUnknown: true}},
		clientJSONCodec{&connectproto.JSONCodec{UnmarshalOptions: protojson.UnmarshalOptions{DiscardUnknown: true}}},
	}
}

var errForeignJSON = errors.New("the response is JSON without any field of the call: check the URL, and the proxies before the server")

// A clientJSONCodec refuses an object that has none of the response's fields. A proxy can invent one with the status 200, and it would
// pass for an empty claim, or a completion that was stored. Every server sends its empty fields too, and each response has a field
// that is never left out: see [ServerCodecs].
type clientJSONCodec struct{ *connectproto.JSONCodec }

func (c clientJSONCodec) UnmarshalRead(ctx context.Context, src io.Reader, msg any) error {
	data, err := io.ReadAll(src)
	if err != nil {
		return err
	}
	if err := c.JSONCodec.UnmarshalRead(ctx, bytes.NewBuffer(data), msg); err != nil {
		return err
	}
	m := msg.(proto.Message) // the codec has checked that
	if proto.Size(m) == 0 && !hasFieldOf(data, m.ProtoReflect().Descriptor()) {
		return errForeignJSON
	}
	return nil
}

// hasFieldOf reports whether a JSON object names a field of a message.
func hasFieldOf(data []byte, message protoreflect.MessageDescriptor) bool {
	var object map[string]json.RawMessage
	_ = json.Unmarshal(data, &object) // anything else has no field
	for name := range object {
		if message.Fields().ByJSONName(name) != nil {
			return true
		}
	}
	return false
}

// ServerCodecs returns the binary codec and that for JSON. They refuse a request with a [*countersign.MalformedError] if it can't
// be read or has an unknown field, and with a [*countersign.LimitError] if a list is too long.
//
// A response in JSON has all numbers, flags, texts and lists, also the empty ones. Only absent messages and times are left out.
func ServerCodecs() []connect.Codec {
	return []connect.Codec{
		&serverCodec{name: connect.CodecNameProto, marshal: marshalBinary, unmarshal: unmarshalBinary},
		&serverCodec{name: connect.CodecNameJSON, marshal: marshalJSON, unmarshal: unmarshalJSON},
	}
}

// UnmarshalRequest decodes a request as the [ServerCodecs] do. It returns how many items the scan has counted.
func UnmarshalRequest(data []byte, isJSON bool, m proto.Message) (items int, _ error) {
	if isJSON {
		return unmarshalJSON(data, m)
	}
	return unmarshalBinary(data, m)
}

type serverCodec struct {
	name      string
	marshal   func(dst *bytes.Buffer, m proto.Message) error // writes nothing if it fails
	unmarshal func(data []byte, m proto.Message) (items int, _ error)
}

func (c *serverCodec) Name() string { return c.name }

// MarshalWrite repairs invalid UTF-8 instead of failing, because the store has already acted. A job's cause is stored
// unchecked, and a damaged row can have any bytes. Otherwise one such job would cost all jobs of its claim an attempt.
func (c *serverCodec) MarshalWrite(_ context.Context, dst io.Writer, msg any) error {
	m, ok := msg.(proto.Message)
	if !ok {
		return fmt.Errorf("%w: got %T", connectproto.ErrNotProtoMessage, msg)
	}
	buffer, isBuffer := dst.(*bytes.Buffer)
	if !isBuffer {
		buffer = &bytes.Buffer{}
	}
	err := c.marshal(buffer, m)
	if err != nil {
		repaired := proto.Clone(m)
		rewriteTexts(repaired.ProtoReflect(), Text)
		err = c.marshal(buffer, repaired)
	}
	if err == nil && !isBuffer {
		_, err = buffer.WriteTo(dst)
	}
	return err
}

func (c *serverCodec) UnmarshalRead(_ context.Context, src io.Reader, msg any) error {
	m, ok := msg.(proto.Message)
	if !ok {
		return fmt.Errorf("%w: got %T", connectproto.ErrNotProtoMessage, msg)
	}
	if buffer, isBuffer := src.(*bytes.Buffer); isBuffer {
		_, err := c.unmarshal(buffer.Next(buffer.Len()), m)
		return err
	}
	data, err := io.ReadAll(src)
	if err != nil {
		return err
	}
	_, err = c.unmarshal(data, m)
	return err
}

func marshalBinary(dst *bytes.Buffer, m proto.Message) error {
	dst.Grow(proto.Size(m))
	data, err := proto.MarshalOptions{UseCachedSize: true}.MarshalAppend(dst.AvailableBuffer(), m)
	if err == nil {
		dst.Write(data)
	}
	return err
}

func marshalJSON(dst *bytes.Buffer, m proto.Message) error {
	data, err := protojson.MarshalOptions{EmitDefaultValues: true}.Marshal(m)
	if err != nil {
		return err
	}
	return json.Compact(dst, data) // protojson adds spaces that differ between builds
}

func unmarshalBinary(data []byte, m proto.Message) (items int, _ error) {
	var s binaryScanner
	if err := s.message(data, m.ProtoReflect().Descriptor()); err != nil {
		return 0, err
	}
	return int(s.items), unreadable(proto.Unmarshal(data, m))
}

func unmarshalJSON(data []byte, m proto.Message) (items int, _ error) {
	data = bytes.TrimPrefix(data, []byte("\ufeff")) // curl sends a file with its byte order mark
	quoted, items, err := scanJSON(data, m.ProtoReflect().Descriptor())
	if err != nil {
		return 0, err
	}
	if err := protojson.Unmarshal(quoted, m); err != nil {
		return 0, cmp.Or(findWrongValue(quoted, m.ProtoReflect().Descriptor()), unreadable(err))
	}
	return items, nil
}

// unreadable makes a refusal of an error of package protobuf, which can be nil.
func unreadable(err error) error {
	if err == nil {
		return nil
	}
	// The package prints one of two kinds of space after its name.
	problem := strings.TrimSpace(strings.TrimPrefix(err.Error(), "proto:"))
	return &countersign.MalformedError{Field: "request", Reason: "can't be read: " + cutText(problem, 200)}
}
