// Prints the events of a stream, one to a line: `follow LIBRARY URL`.
package main

import (
	"fmt"
	"log"
	"net/http"
	"os"
	"time"

	r3labs "github.com/r3labs/sse/v2"
	"github.com/tmaxmax/go-sse"
)

func main() {
	followers := map[string]func(url string){"r3labs/sse": withR3labs, "tmaxmax/go-sse": withGoSSE}
	followers[os.Args[1]](os.Args[2])
}

func withR3labs(url string) {
	client := r3labs.NewClient(url, r3labs.ClientMaxBufferSize(10<<20))
	for {
		log.Print(client.SubscribeRaw(func(event *r3labs.Event) { fmt.Printf("%s %s\n", event.Event, event.Data) }))
		time.Sleep(time.Second)
	}
}

func withGoSSE(url string) {
	request, err := http.NewRequest(http.MethodGet, url, nil)
	if err != nil {
		log.Fatal(err)
	}
	connection := sse.NewConnection(request)
	connection.Buffer(nil, 10<<20)
	connection.SubscribeToAll(func(event sse.Event) { fmt.Printf("%s %s\n", event.Type, event.Data) })
	log.Fatal(connection.Connect())
}
