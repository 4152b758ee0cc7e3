ARG BASE
FROM $BASE
WORKDIR /app
COPY package.json .
RUN npm install --omit=optional && npm cache clean --force
COPY . .
