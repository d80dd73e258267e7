// Standin is an S3 endpoint that discards the bulk of each object, or a proxy that delays each request.
package main

import (
	"encoding/xml"
	"errors"
	"flag"
	"io"
	"log"
	"net/http"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"
)

// The end of an object that is kept. It suffices for a footer, a page or a marker.
const tailBytes = 256 << 10

type object struct {
	Key          string
	Size         int64
	LastModified time.Time
	tail         []byte
}

func (o object) ReadAt(into []byte, position int64) (int, error) {
	start := position - o.Size + int64(len(o.tail))
	if start < 0 {
		return 0, errors.New("these bytes were discarded")
	}
	return copy(into, o.tail[start:]), nil
}

type sink struct{ objects sync.Map }

func (s *sink) put(key string, r *http.Request) error {
	if r.ContentLength < 0 {
		return errors.New("the length is missing")
	}
	tail := make([]byte, min(r.ContentLength, tailBytes))
	// The first read is the short one, so the last one fills the buffer.
	for left := r.ContentLength; left > 0; {
		count, err := io.ReadFull(r.Body, tail[:(left-1)%tailBytes+1])
		if err != nil {
			return err
		}
		left -= int64(count)
	}
	s.objects.Store(key, object{key, r.ContentLength, time.Now().UTC(), tail})
	return nil
}

func (s *sink) list(w io.Writer, prefix string) error {
	type ListBucketResult struct{ Contents []object }
	var found []object
	for key, value := range s.objects.Range {
		if strings.HasPrefix(key.(string), prefix) {
			found = append(found, value.(object))
		}
	}
	slices.SortFunc(found, func(a, b object) int { return strings.Compare(a.Key, b.Key) })
	return xml.NewEncoder(w).Encode(ListBucketResult{found})
}

func (s *sink) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	_, key, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/"), "/")
	w.Header().Set("ETag", `"1"`)
	w.Header().Set("Content-Type", "application/octet-stream")
	var err error
	switch value, exists := s.objects.Load(key); {
	case key == "":
		err = s.list(w, r.URL.Query().Get("prefix"))
	case r.Method == http.MethodPut:
		err = s.put(key, r)
	case r.Method == http.MethodDelete:
		s.objects.Delete(key)
	case exists:
		found := value.(object)
		http.ServeContent(w, r, "", found.LastModified, io.NewSectionReader(found, 0, found.Size))
	default:
		http.NotFound(w, r)
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
	}
}

func delayed(port string, delay time.Duration) http.HandlerFunc {
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: "127.0.0.1:" + port})
	proxy.Transport = &http.Transport{MaxIdleConnsPerHost: 256, DisableCompression: true}
	return func(w http.ResponseWriter, r *http.Request) {
		time.Sleep(delay)
		proxy.ServeHTTP(w, r)
	}
}

func main() {
	port := flag.String("port", "8400", "port on loopback")
	forward := flag.String("forward", "", "port of the store behind the proxy; default: discard")
	delay := flag.Duration("delay", 0, "time that the proxy adds to each request")
	flag.Parse()
	var handler http.Handler = &sink{}
	if *forward != "" {
		handler = delayed(*forward, *delay)
	}
	log.Fatal(http.ListenAndServe("127.0.0.1:"+*port, handler))
}
