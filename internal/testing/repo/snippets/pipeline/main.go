// Command pipeline is the second example of the guide to flows.
package main

import (
	"context"
	"log"
	"os"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/sqlite"
)

type rendition struct{ Video, Name string }

var pipelineFlow = flow.Define[string, []string]("pipeline", flow.Options{})
var transcodeFlow = flow.Define[rendition, string]("transcode", flow.Options{})

func pipeline(f *flow.Run, video string) ([]string, error) {
	urls, err := flow.All(f, "renditions", transcodeFlow, []string{"360p", "720p", "1080p"},
		func(name string) rendition { return rendition{Video: video, Name: name} })
	if err != nil {
		return nil, err
	}
	return flow.Step(f, "publish", func(context.Context, string) ([]string, error) {
		log.Println("published", urls)
		return urls, nil
	})
}

func transcode(f *flow.Run, r rendition) (string, error) {
	return flow.Step(f, "encode", func(context.Context, string) (string, error) {
		if r.Name == os.Getenv("BROKEN") { // stands for a bug in your encoder
			return "", flow.Hold(os.ErrInvalid) // wait for a fix and a retry
		}
		log.Println("encoded", r.Name)
		return "https://cdn.example/" + r.Video + "/" + r.Name, nil
	})
}

func run(ctx context.Context) error {
	db, err := sqlite.Open(ctx, "videos.db", nil)
	if err != nil {
		return err
	}
	defer func() { _ = db.Close() }()
	service := app.New(db, app.Options{})
	pipelineFlow.Handle(service.Worker, pipeline)
	transcodeFlow.Handle(service.Worker, transcode)
	if _, err := pipelineFlow.Start(ctx, db, "video-1", &occurrence.RecordOptions{ID: "video-1"}); err != nil {
		return err
	}
	return service.Run(ctx)
}

func main() { log.Fatal(run(context.Background())) }
