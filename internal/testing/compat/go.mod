module github.com/countersign/countersign/internal/testing/compat

go 1.26.0

require (
	github.com/bufbuild/protocompile v0.14.1
	github.com/countersign/countersign v0.0.0-20270110095216-2118395dd44e
	github.com/stretchr/testify v1.12.1
	google.golang.org/protobuf v1.36.12
)

require (
	connectrpc.com/connect/v2 v2.0.2 // indirect
	go.yaml.in/yaml/v3 v3.0.6 // indirect
	golang.org/x/sync v0.25.0 // indirect
)

replace github.com/countersign/countersign => ../../..

tool (
	connectrpc.com/connect/v2/cmd/protoc-gen-connect-go
	google.golang.org/protobuf/cmd/protoc-gen-go
)
