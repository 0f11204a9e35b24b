"""Serves Presidio's `POST /analyze` on loopback, with dslim/bert-base-NER as its recognizer.

Usage: server.py PORT

The model (430 MB) is downloaded from Hugging Face on first use. It runs on NumPy, because PyTorch
from PyPI would add several gigabytes of CUDA libraries to this example. In production, use
Presidio's container image or its TransformersNlpEngine instead.
"""

import json
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import numpy as np
import spacy
from huggingface_hub import hf_hub_download
from presidio_analyzer import AnalyzerEngine, EntityRecognizer, RecognizerRegistry, RecognizerResult
from presidio_analyzer.nlp_engine import SpacyNlpEngine
from safetensors.numpy import load_file
from tokenizers import Tokenizer, models, normalizers, pre_tokenizers

MODEL = "dslim/bert-base-NER"
# Presidio's entity types for the model's CoNLL-2003 tags.
ENTITY_TYPES = {"PER": "PERSON", "LOC": "LOCATION", "ORG": "ORGANIZATION"}
# BERT reads at most 512 tokens, including [CLS] and [SEP]. Longer text is read in windows, each of
# which also sees MARGIN tokens on either side as context.
WINDOW = 446
MARGIN = 32
REQUEST_BYTES_MAX = 1 << 20


def softmax(x):
    exponentials = np.exp(x - x.max(-1, keepdims=True))
    return exponentials / exponentials.sum(-1, keepdims=True)


def gelu(x):
    return 0.5 * x * (1 + np.tanh(0.7978845608 * (x + 0.044715 * x * x * x)))


class Bert:
    """BERT with a token classification head (Devlin et al., 2019)."""

    def __init__(self):
        with open(hf_hub_download(MODEL, "config.json"), encoding="utf-8") as file:
            self.config = json.load(file)
        self.weights = load_file(hf_hub_download(MODEL, "model.safetensors"))

    def dense(self, x, name):
        return x @ self.weights[f"{name}.weight"].T + self.weights[f"{name}.bias"]

    def normalize(self, x, name):
        x = (x - x.mean(-1, keepdims=True)) / np.sqrt(x.var(-1, keepdims=True) + self.config["layer_norm_eps"])
        return x * self.weights[f"{name}.LayerNorm.weight"] + self.weights[f"{name}.LayerNorm.bias"]

    def attend(self, x, name):
        shape = (len(x), self.config["num_attention_heads"], -1)
        query, key, value = (
            self.dense(x, f"{name}.{part}").reshape(shape).swapaxes(0, 1) for part in ("query", "key", "value")
        )
        attention = softmax(query @ key.swapaxes(1, 2) / query.shape[-1] ** 0.5)
        return (attention @ value).swapaxes(0, 1).reshape(x.shape)

    def classify(self, ids):
        """Returns the probability of each tag for each token id, with the shape (tokens, tags)."""
        word, position, segment = (
            self.weights[f"bert.embeddings.{kind}_embeddings.weight"] for kind in ("word", "position", "token_type")
        )
        x = self.normalize(word[ids] + position[: len(ids)] + segment[0], "bert.embeddings")

        for number in range(self.config["num_hidden_layers"]):
            layer = f"bert.encoder.layer.{number}"
            attended = self.dense(self.attend(x, f"{layer}.attention.self"), f"{layer}.attention.output.dense")
            x = self.normalize(x + attended, f"{layer}.attention.output")
            hidden = gelu(self.dense(x, f"{layer}.intermediate.dense"))
            x = self.normalize(x + self.dense(hidden, f"{layer}.output.dense"), f"{layer}.output")
        return softmax(self.dense(x, "classifier"))


class BertRecognizer(EntityRecognizer):
    """Finds the names of people, places and organizations."""

    def __init__(self):
        super().__init__(supported_entities=list(ENTITY_TYPES.values()))

    def load(self):
        self.bert = Bert()
        with open(hf_hub_download(MODEL, "vocab.txt"), encoding="utf-8", newline="\n") as file:
            self.vocabulary = {line.rstrip("\n"): number for number, line in enumerate(file)}
        self.tokenizer = Tokenizer(models.WordPiece(self.vocabulary, unk_token="[UNK]"))
        self.tokenizer.normalizer = normalizers.BertNormalizer(lowercase=False)
        self.tokenizer.pre_tokenizer = pre_tokenizers.BertPreTokenizer()

    def probabilities(self, ids):
        """Yields the tag probabilities of each token."""
        for start in range(0, len(ids), WINDOW):
            before = min(start, MARGIN)
            window = [self.vocabulary["[CLS]"], *ids[start - before : start + WINDOW + MARGIN], self.vocabulary["[SEP]"]]
            yield from self.bert.classify(window)[1 + before : -1][:WINDOW]

    def analyze(self, text, entities, nlp_artifacts=None):
        encoding = self.tokenizer.encode(text)
        results = []
        current = None
        for token, (start, end), tags in zip(encoding.tokens, encoding.offsets, self.probabilities(encoding.ids)):
            position, _, tag = self.bert.config["id2label"][str(tags.argmax())].partition("-")
            entity_type = ENTITY_TYPES.get(tag)
            # The model was trained on the first piece of each word, so that piece labels the word.
            is_later_piece = token.startswith("##")
            if current and (is_later_piece or (position == "I" and entity_type == current.entity_type)):
                current.end = end
            elif entity_type in entities and not is_later_piece:
                current = RecognizerResult(entity_type, start, end, float(tags.max()))
                results.append(current)
            else:
                current = None
        return results


def create_analyzer():
    # Presidio needs spaCy only to split words here, so a blank pipeline is enough.
    nlp_engine = SpacyNlpEngine(models=[{"lang_code": "en", "model_name": "blank"}])
    nlp_engine.nlp = {"en": spacy.blank("en")}
    return AnalyzerEngine(registry=RecognizerRegistry([BertRecognizer()]), nlp_engine=nlp_engine)


class Handler(BaseHTTPRequestHandler):
    """Implements the two routes of Presidio's REST API that this example needs."""

    def do_GET(self):
        self.respond(200 if self.path == "/health" else 404, {})

    def do_POST(self):
        if self.path != "/analyze":
            return self.respond(404, {})
        try:
            length = int(self.headers.get("content-length", 0))
            if not 0 < length <= REQUEST_BYTES_MAX:
                raise ValueError(f"the body must have 1 to {REQUEST_BYTES_MAX} bytes")
            request = json.loads(self.rfile.read(length))
            # Run one analysis at a time, to bound the memory that is used.
            with self.server.lock:
                results = self.server.analyzer.analyze(
                    text=request["text"],
                    language=request["language"],
                    entities=request.get("entities"),
                    score_threshold=request.get("score_threshold"),
                )
        except (KeyError, TypeError, ValueError) as error:
            return self.respond(400, {"error": str(error)})
        return self.respond(200, [result.to_dict() for result in results])

    def respond(self, status, value):
        body = json.dumps(value).encode()
        self.send_response(status)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


if __name__ == "__main__":
    analyzer = create_analyzer()
    server = ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler)
    server.analyzer = analyzer
    server.lock = threading.Lock()
    server.serve_forever()
