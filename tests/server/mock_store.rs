//! A bucket on the loopback interface that fails as a test tells it to. It has just enough of S3 for small archives.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

pub struct MockStore {
    pub location: String,
    bucket: Arc<Mutex<Bucket>>,
}

#[derive(Default)]
pub struct Bucket {
    pub objects: BTreeMap<String, Vec<u8>>,
    /// When a head was written, or refused.
    pub head_writes: Vec<Instant>,
    /// The keys that listings have returned.
    pub listed: Vec<String>,
    pub refuses_overwrites: bool,
    /// Whether it stores bases, but answers with an error.
    pub disowns_bases: bool,
    /// How many of the next requests find it unavailable.
    pub outage: u32,
}

impl MockStore {
    pub fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let location = format!("s3://vault?endpoint=http://{}", listener.local_addr().unwrap());
        let bucket = Arc::new(Mutex::default());
        let shared = Arc::clone(&bucket);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let bucket = Arc::clone(&shared);
                std::thread::spawn(move || serve(&stream, &bucket));
            }
        });
        Self { location, bucket }
    }

    pub fn bucket(&self) -> MutexGuard<'_, Bucket> {
        self.bucket.lock().unwrap()
    }
}

/// Answers one request.
fn serve(mut stream: &TcpStream, bucket: &Mutex<Bucket>) -> Option<()> {
    let mut reader = BufReader::new(stream);
    let lines: Vec<_> = (&mut reader).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let header = |name: &str| lines.iter().find_map(|line| line.strip_prefix(name));
    let mut body = vec![0; header("content-length: ").map_or(0, |length| length.parse().unwrap())];
    reader.read_exact(&mut body).ok()?;

    let (method, rest) = lines.first()?.split_once(" /vault")?;
    let url = rest.split_once(' ')?.0.trim_start_matches('/').replace("%2F", "/");
    let (mut status, reply) = bucket.lock().unwrap().answer(method, &url, body);
    let mut headers = format!("content-length: {}\r\netag: 1\r\nconnection: close\r\n", reply.len());
    // Objects are so small that a range is always all of one.
    if let Some(range) = header("range: bytes=").filter(|_| status == 200) {
        status = 206;
        headers += &format!("content-range: bytes {range}/{}\r\n", reply.len());
    }
    write!(stream, "HTTP/1.1 {status} -\r\n{headers}\r\n").ok()?;
    stream.write_all(if method == "HEAD" { &[] } else { &reply }).ok()
}

impl Bucket {
    fn answer(&mut self, method: &str, url: &str, body: Vec<u8>) -> (u16, Vec<u8>) {
        if self.outage > 0 {
            self.outage -= 1;
            return (503, Vec::new());
        }
        match (method, url.strip_prefix('?')) {
            (_, Some(query)) => (200, self.list(query).into_bytes()),
            ("PUT", _) => (self.put(url, body), Vec::new()),
            ("DELETE", _) => (self.objects.remove(url).map_or(404, |_| 204), Vec::new()),
            _ => self.objects.get(url).map_or((404, Vec::new()), |object| (200, object.clone())),
        }
    }

    fn put(&mut self, key: &str, body: Vec<u8>) -> u16 {
        if key.ends_with("/head") {
            self.head_writes.push(Instant::now());
        }
        if self.refuses_overwrites && self.objects.contains_key(key) {
            return 403;
        }
        self.objects.insert(key.to_owned(), body);
        if self.disowns_bases && key.ends_with(".backup") { 400 } else { 200 }
    }

    fn list(&mut self, query: &str) -> String {
        let option = |name: &str| query.split('&').find_map(|pair| pair.strip_prefix(name)).unwrap_or_default();
        let prefix = option("prefix=");
        let mut items = Vec::new();
        for (key, object) in self.objects.iter().filter(|(key, _)| key.as_str() > option("start-after=")) {
            let Some(rest) = key.strip_prefix(prefix) else { continue };
            if let Some((directory, _)) = rest.split_once('/') {
                items.push(format!("<CommonPrefixes><Prefix>{prefix}{directory}/</Prefix></CommonPrefixes>"));
            } else {
                let time = "<LastModified>2026-01-01T00:00:00Z</LastModified>";
                items.push(format!("<Contents><Key>{key}</Key><Size>{}</Size>{time}</Contents>", object.len()));
                self.listed.push(key.clone());
            }
        }
        items.dedup();
        format!("<ListBucketResult>{}</ListBucketResult>", items.concat())
    }
}
