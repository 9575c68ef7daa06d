package idempotency

import (
	"bytes"
	"compress/gzip"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/countersign/countersign/once"
)

// gRPC, gRPC-Web and the streams of Connect respond with status 200 even if the call has failed. The call's code is in
// a header, in a trailer, or in the last frame of the body. This file turns the code into the status that a unary call
// of Connect has, so that one handler keeps the same rows in all protocols.

type rpcCode struct {
	name   string // in Connect
	status int
}

// rpcCodes is indexed by gRPC's numbers.
var rpcCodes = []rpcCode{
	{"ok", http.StatusOK},
	{"canceled", 499},
	{"unknown", http.StatusInternalServerError},
	{"invalid_argument", http.StatusBadRequest},
	{"deadline_exceeded", http.StatusGatewayTimeout},
	{"not_found", http.StatusNotFound},
	{"already_exists", http.StatusConflict},
	{"permission_denied", http.StatusForbidden},
	{"resource_exhausted", http.StatusTooManyRequests},
	{"failed_precondition", http.StatusBadRequest},
	{"aborted", http.StatusConflict},
	{"out_of_range", http.StatusBadRequest},
	{"unimplemented", http.StatusNotImplemented},
	{"internal", http.StatusInternalServerError},
	{"unavailable", http.StatusServiceUnavailable},
	{"data_loss", http.StatusInternalServerError},
	{"unauthenticated", http.StatusUnauthorized},
}

// A frame has one byte of flags, four bytes of length, and its data.
const (
	frameHeaderBytes = 5

	compressedFlag = 0x01
	connectEndFlag = 0x02
	webTrailerFlag = 0x80
)

var errUnreadableCode = errors.New("the call has ended without a message, and its code has another compression than gzip")

// rpcStatus returns the status that a response with status 200 stands for. That is 200 unless the response is a failed
// call. rpcStatus returns [errUnreadableCode] if the call has probably failed, and its code can't be read.
func rpcStatus(res response, contentType string) (int, error) {
	for _, fields := range []http.Header{res.Trailer, res.Header} {
		for key, values := range fields {
			if len(values) > 0 && isGRPCStatus(strings.TrimPrefix(key, http.TrailerPrefix)) {
				return statusOfNumber(values[0]), nil
			}
		}
	}
	switch {
	case strings.HasPrefix(contentType, "application/grpc-web-text"):
		return statusOfLastFrame(decodeWebText(res.Body), webTrailerFlag)
	case strings.HasPrefix(contentType, "application/grpc-web"):
		return statusOfLastFrame(res.Body, webTrailerFlag)
	case strings.HasPrefix(contentType, "application/connect+"):
		return statusOfLastFrame(res.Body, connectEndFlag)
	}
	return http.StatusOK, nil
}

func isGRPCStatus(name string) bool { return strings.EqualFold(name, "Grpc-Status") }

// statusOfNumber returns the status for a value of Grpc-Status. Clients treat a malformed value as an error too.
func statusOfNumber(value string) int {
	number, err := strconv.Atoi(strings.TrimSpace(value))
	if err != nil || number < 0 || number >= len(rpcCodes) {
		return http.StatusInternalServerError
	}
	return rpcCodes[number].status
}

// statusOfLastFrame is [rpcStatus] for a body that ends with a frame that has endFlag.
func statusOfLastFrame(body []byte, endFlag byte) (int, error) {
	flags, data, hasMessages := lastFrame(body)
	if flags&endFlag == 0 {
		return http.StatusOK, nil
	}
	var err error
	if flags&compressedFlag != 0 {
		data, err = gunzip(data)
	}
	switch {
	case err != nil && hasMessages: // a unary call sends its message only if it has succeeded
		return http.StatusOK, nil
	case err != nil:
		return http.StatusOK, errUnreadableCode
	case endFlag == connectEndFlag:
		return statusOfConnectEnd(data), nil
	}
	for line := range strings.Lines(string(data)) {
		if name, value, _ := strings.Cut(line, ":"); isGRPCStatus(name) {
			return statusOfNumber(value), nil
		}
	}
	return http.StatusOK, nil
}

// withoutMessages returns the body of a failed call without its messages. What is left is the frame with the call's
// code, unless the protocol has the code in a trailer. The body of another protocol is returned as it is.
func withoutMessages(body []byte, contentType string) []byte {
	switch {
	case strings.HasPrefix(contentType, "application/grpc-web-text"):
		return base64.StdEncoding.AppendEncode(nil, endFrame(decodeWebText(body), webTrailerFlag))
	case strings.HasPrefix(contentType, "application/grpc-web"):
		return endFrame(body, webTrailerFlag)
	case strings.HasPrefix(contentType, "application/connect+"):
		return endFrame(body, connectEndFlag)
	case strings.HasPrefix(contentType, "application/grpc"):
		return nil
	}
	return body
}

// endFrame returns the last frame of body if that frame has endFlag, and otherwise nil.
func endFrame(body []byte, endFlag byte) []byte {
	flags, data, _ := lastFrame(body)
	if flags&endFlag == 0 {
		return nil
	}
	header := binary.BigEndian.AppendUint32([]byte{flags}, uint32(len(data))) //nolint:gosec // it was read from 32 bits
	return append(header, data...)
}

// lastFrame returns the last whole frame of body, and reports whether other frames come before it.
func lastFrame(body []byte) (flags byte, data []byte, hasMessages bool) {
	for frames := 0; len(body) >= frameHeaderBytes; frames++ {
		end := frameHeaderBytes + int64(binary.BigEndian.Uint32(body[1:]))
		if end > int64(len(body)) {
			break
		}
		flags = body[0]
		data = body[frameHeaderBytes:end]
		hasMessages = frames > 0
		body = body[end:]
	}
	return flags, data, hasMessages
}

// statusOfConnectEnd returns the status for the JSON with which Connect ends a stream.
func statusOfConnectEnd(data []byte) int {
	var end struct{ Error *struct{ Code string } }
	if json.Unmarshal(data, &end) != nil {
		return http.StatusInternalServerError
	}
	if end.Error == nil {
		return http.StatusOK
	}
	number := slices.IndexFunc(rpcCodes, func(code rpcCode) bool { return code.name == end.Error.Code })
	if number <= 0 {
		return http.StatusInternalServerError
	}
	return rpcCodes[number].status
}

func gunzip(data []byte) ([]byte, error) {
	reader, err := gzip.NewReader(bytes.NewReader(data))
	if err != nil {
		return nil, err
	}
	return io.ReadAll(io.LimitReader(reader, once.MaxAnswerBytes))
}

// decodeWebText returns the frames of gRPC-Web's text format. Servers pad their base64 at each flush, which
// [base64.Encoding.Decode] accepts only at the end. So each group of four characters is decoded alone.
func decodeWebText(text []byte) (frames []byte) {
	for group := range slices.Chunk(text, 4) {
		var err error
		if frames, err = base64.StdEncoding.AppendDecode(frames, group); err != nil {
			break
		}
	}
	return frames
}
